//! Maps that earlier releases have written. The archive `tests/released/pageservers-2027-01-01.tar.zst` has one of format 1.

use ironpage_layout::NodeId;
use ironpage_map::Map;

/// The first pageserver's copy in an installed cluster, after safekeeper 4 has replaced safekeeper 2. etcd has the same rows.
const FORMAT_2: &[u8] = include_bytes!("../../../tests/released/map-2027-01-01.json");

#[test]
fn a_map_of_format_2_keeps_its_placements_and_its_safekeeper_list() {
    let map = Map::decode(FORMAT_2).unwrap();
    assert_eq!(["main", "a", "b"].map(|name| map.find(name).unwrap().placement().owner.0), [1, 2, 2]);
    let list = map.safekeepers().unwrap();
    assert_eq!((list.source, list.roster.serial, list.roster.get(NodeId(4)).unwrap().seat), (NodeId(1), 2, 2));
    assert_eq!(map.encode(), FORMAT_2);
}

#[test]
fn a_map_of_format_3_keeps_its_zones() {
    let bytes = include_bytes!("../../../tests/released/map-2027-01-02.json");
    let map = Map::decode(bytes).unwrap();
    assert_eq!(map.safekeepers().unwrap().roster.get(NodeId(10)).unwrap().zone.unwrap().to_string(), "a");
    assert_eq!(map.encode(), bytes);
}

#[test]
fn a_map_keeps_the_mark_of_a_failed_pageserver() {
    let bytes = include_bytes!("../../../tests/released/failover-2027-01-02-map.json");
    let map = Map::decode(bytes).unwrap();
    assert_eq!(Vec::from_iter(map.pageservers().map(|row| row.has_failed)), [true, false, false]);
    assert_eq!(map.encode(), bytes);
}
