//! The cluster's safekeeper list. One pageserver, the source, reads it from its file and writes it into the map. All others take it
//! from there, so a wrong copy of the file does no harm (docs/decisions/0053-the-map-has-the-safekeeper-list.md).

use crate::{Edit, Map, node};
use ironpage_layout::NodeId;
use ironpage_layout::members::Roster;
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SafekeeperList {
    /// The pageserver whose file counts: the one on the pageserver host. It may have left the map.
    #[serde(with = "node")]
    pub source: NodeId,
    #[serde(with = "text")]
    pub roster: Roster,
}

impl SafekeeperList {
    /// Whether a file may take this list's place. A backup that is older would bring removed safekeepers back.
    pub fn yields_to(&self, file: &Roster) -> bool {
        *file == self.roster || file.serial > self.roster.serial
    }

    /// Whether the file of pageserver `own` was meant to count, but does not. An old copy on another machine is no such mistake.
    pub fn ignores(&self, own: NodeId, file: &Roster) -> bool {
        *file != self.roster && (own == self.source) == (file.serial < self.roster.serial)
    }

    fn follows(&self, own: NodeId, file: &Roster) -> bool {
        own == self.source && file.serial >= self.roster.serial
    }

    /// The list in one line, for messages.
    pub fn in_words(&self) -> String {
        self.roster.to_string().trim_end().replace('\n', "; ")
    }
}

impl Map {
    /// The list that pageserver `own` uses. The source does not wait for the map, so it can change safekeepers while that is away.
    pub fn roster_for<'a>(&'a self, own: NodeId, file: Option<&'a Roster>) -> Option<&'a Roster> {
        self.safekeepers().filter(|list| !file.is_some_and(|file| list.follows(own, file))).map(|list| &list.roster).or(file)
    }

    /// The edit that brings the map up to date with the file of `own`, if that is the source. A cluster's only pageserver makes itself
    /// the first source.
    pub fn publication(&self, own: NodeId, file: &Roster) -> Option<Edit> {
        let is_due = match self.safekeepers() {
            Some(list) => list.follows(own, file) && list.roster != *file,
            None => self.pageservers().map(|it| it.id).eq([own]),
        };
        is_due.then(|| Edit::Safekeepers(SafekeeperList { source: own, roster: file.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::map_of;

    const SOURCE: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn roster(serial: u64, port: u16) -> Roster {
        Roster { serial, ..Roster::founding((port..port + 3).map(|port| ([127, 0, 0, 1], port).into())) }
    }

    #[test]
    fn only_the_file_of_the_source_counts() {
        let (mut map, right, edited) = (map_of([1]), roster(2, 10), roster(3, 20));
        assert_eq!((map.publication(SOURCE, &right), map.roster_for(OTHER, None), map.format()), (None, None, 1));
        (2..=3).for_each(|id| map.edit(&Edit::PageserverGone(NodeId(id))).unwrap());
        map.edit(&map.publication(SOURCE, &right).unwrap()).unwrap();
        assert_eq!((Map::decode(&map.encode()).unwrap(), map.format()), (map.clone(), 2));
        assert_eq!([map.publication(SOURCE, &right), map.publication(OTHER, &edited)], [None, None]);
        for (own, file, used) in [(OTHER, Some(&edited), &right), (OTHER, None, &right), (SOURCE, Some(&edited), &edited)] {
            assert_eq!(map.roster_for(own, file), Some(used));
        }
        map.edit(&map.publication(SOURCE, &edited).unwrap()).unwrap();
        for own in [SOURCE, OTHER] {
            assert_eq!((map.roster_for(own, Some(&right)), map.publication(own, &right)), (Some(&edited), None));
        }
    }

    #[test]
    fn an_old_file_is_a_mistake_only_at_the_source_and_cannot_become_that() {
        let list = SafekeeperList { source: SOURCE, roster: roster(2, 10) };
        let files = [roster(1, 20), roster(2, 10), roster(2, 20), roster(3, 20)];
        assert_eq!(files.each_ref().map(|file| list.ignores(OTHER, file)), [false, false, true, true]);
        assert_eq!(files.each_ref().map(|file| list.ignores(SOURCE, file)), [true, false, false, false]);
        assert_eq!(files.each_ref().map(|file| list.yields_to(file)), [false, true, false, true]);
    }
}
