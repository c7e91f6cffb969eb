//! Reads a timeline's WAL from the bucket.

use super::Origin;
use ironpage_bucket::{Bucket, Bytes, Error, Failure};
use ironpage_io::cores::Kept;
use ironpage_layout::bucket::{Item, Name, WalPiece};
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use std::rc::Rc;

/// The first read is enough for a new branch. Each further one is twice as long.
const FIRST_BYTES: u64 = 512 << 10;
/// Number of reads in which two in a row must return the same bytes, once the reader has found damage.
const READS_MAX: usize = 6;

pub struct ArchivedWal {
    origin: Rc<Origin>,
    tenant: TenantId,
    timeline: TimelineId,
    /// The objects of the segment that was listed last.
    pieces: Vec<WalPiece>,
    next_bytes: u64,
    /// How often the reader has refused bytes. This chooses among the objects that have the same WAL.
    refusals: usize,
}

impl ArchivedWal {
    /// `None` without a bucket.
    pub fn of(origin: Rc<Origin>) -> Option<ArchivedWal> {
        let (tenant, timeline) = origin.bucket.is_some().then_some((origin.hello.tenant, origin.hello.timeline))?;
        Some(ArchivedWal { origin, tenant, timeline, pieces: Vec::new(), next_bytes: FIRST_BYTES, refusals: 0 })
    }

    fn bucket(&self) -> &Kept<Bucket> {
        self.origin.bucket.as_ref().expect("there is no archive without a bucket")
    }

    /// Returns at least one byte from `at` on, or `None` if no object has it.
    pub async fn read(&mut self, at: Lsn) -> Result<Option<Vec<u8>>, Error> {
        if let Some(bytes) = self.read_listed(at).await? {
            return Ok(Some(bytes));
        }
        self.list(at).await?;
        self.read_listed(at).await
    }

    /// The end of the last WAL in the segment of `at`; [`Lsn::INVALID`] if there is none.
    pub async fn end_of_segment(&mut self, at: Lsn) -> Result<Lsn, Error> {
        self.list(at).await?;
        Ok(self.pieces.first().map_or(Lsn::INVALID, |piece| piece.end))
    }

    async fn list(&mut self, at: Lsn) -> Result<(), Error> {
        let prefix = Name::prefix_of_segment(self.tenant, self.timeline, at);
        let listed = self.bucket().call(async move |bucket| bucket.list(&prefix).await).await?;
        let pieces = listed.iter().filter_map(|object| match Name::parse(&object.key)?.item {
            Item::Wal(_, piece) if piece.length() == object.length => Some(piece),
            _ => None,
        });
        self.pieces = pieces.collect();
        self.pieces.sort_by_key(|piece| std::cmp::Reverse(piece.end));
        Ok(())
    }

    /// From now on, reads exclude damage on the way, and try another object if there is one.
    pub fn distrust(&mut self) {
        self.refusals += 1;
    }

    async fn read_listed(&mut self, at: Lsn) -> Result<Option<Vec<u8>>, Error> {
        let choices: Vec<_> = self.pieces.iter().filter(|piece| (piece.begin..piece.end).contains(&at)).collect();
        let Some(piece) = choices.get(self.refusals % choices.len().max(1)) else { return Ok(None) };
        let (key, offset) = (Item::Wal(self.timeline, **piece).key(self.tenant), at.since(piece.begin));
        let range = offset..piece.length().min(offset + self.next_bytes);
        self.next_bytes = WAL_SEGMENT_SIZE.min(2 * self.next_bytes);
        let is_trusted = self.refusals == 0;
        let read = async move |bucket: Rc<Bucket>| {
            let mut before: Option<Bytes> = None;
            for _ in 0..READS_MAX {
                let bytes = bucket.get_range(&key, range.clone()).await?.filter(|bytes| !bytes.is_empty());
                if is_trusted || bytes == before {
                    return Ok(bytes);
                }
                before = bytes;
            }
            Err(bucket.error("read", &key, Failure::Passing("the store returns different bytes each time".into())))
        };
        Ok(self.bucket().call(read).await?.map(Vec::from))
    }
}
