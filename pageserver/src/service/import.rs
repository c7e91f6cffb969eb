//! Creates a timeline from the items that the command line sends.

use super::Service;
use super::admin::Refused;
use super::error::{Failure, refusal};
use crate::branches::{Admission, Branches};
use crate::metadata::BranchRecord;
use crate::store::TimelineRecord;
use crate::timeline::Import;
use ironpage_daemon::frames::{FrameError, FrameReader, FrameWriter};
use ironpage_daemon::warn;
use ironpage_layout::wire::admin::{ImportEnd, TimelineCreate, TimelineCreated};
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, Term};

/// Reads items until the end of the import. Sends `TimelineCreated` once the timeline is durable.
pub async fn receive(
    service: &Service,
    reader: &mut FrameReader,
    writer: &FrameWriter,
    id: u64,
    request: TimelineCreate,
) -> Result<(), Refused> {
    let record = TimelineRecord {
        tenant: request.tenant,
        timeline: request.timeline,
        name: request.name.clone(),
        system_id: request.system_id,
        postgres_version: request.postgres_version,
        start_lsn: request.start_lsn,
        prev_record_lsn: request.prev_record_lsn,
        readable_lsn: request.readable_lsn.max(request.start_lsn),
        ancestor: None,
    };
    if request.prefix_length != 0 {
        let text = "TimelineCreate with WAL: that is for safekeepers, this is a pageserver".to_string();
        return Err(Refused::Last(refusal(ErrorCode::Protocol, text)));
    }
    let branches = &service.shared.branches;
    let visit = branches.visit(request.tenant).map_err(|error| Refused::Last(error.into()))?;
    let moved = || Refused::Last(refusal(ErrorCode::Unavailable, "the tenant has moved to another pageserver".into()));
    let branch = match branches.admit_import(&request).await.map_err(|error| Refused::Last(error.into()))? {
        Admission::Begin(branch) => Some(*branch),
        Admission::There => None,
    };
    let begun = branches.timelines().import(record).await;
    match (begun.map_err(|error| Refused::Last(error.into())), branch) {
        // The timeline exists already. Read its items and ignore them, so that a client can repeat the whole import.
        (Ok(None), None) => while visit.run(next(reader)).await.ok_or_else(moved)??.is_some() {},
        (Ok(Some(mut import)), Some(branch)) => {
            match visit.run(take_items(reader, &mut import)).await.unwrap_or_else(|| Err(moved())) {
                // From here on, the import does not need its connection any more.
                Ok(end) => finish(branches.clone(), branch, import, end).await.map_err(Refused::Last)?,
                Err(error) => {
                    abandon(branches, &branch, import).await;
                    return Err(error);
                }
            }
        }
        (begun, branch) => {
            if let Some(branch) = branch {
                branches.abandon_import(&branch).await;
            }
            begun?;
            let text = format!("timeline {}: the metadata and the timelines disagree; restart the pageserver", request.timeline);
            return Err(Refused::Last(refusal(ErrorCode::Storage, text)));
        }
    }
    branches.acknowledge(request.tenant).await.map_err(|error| Refused::Last(error.into()))?;
    let created = TimelineCreated { reserved: 0.into() };
    writer.send(Kind::TimelineCreated, id, Term(0), |out| created.encode(out)).await?;
    Ok(())
}

/// Makes an import durable and its branch active. This runs in a task of its own, because the client may disconnect meanwhile,
/// and ask again.
async fn finish(branches: Branches, branch: BranchRecord, mut import: Import, end: ImportEnd) -> Result<(), Failure> {
    let ending = branches.ending(&branch);
    let finishing = ironpage_io::spawn(async move {
        let readable_lsn = Lsn(end.readable_lsn.get());
        let result = match import.finish(end.items.get(), readable_lsn).await {
            Ok(timeline) => branches.finish_import(branch, timeline, readable_lsn).await.map_err(Failure::from),
            Err(error) => {
                abandon(&branches, &branch, import).await;
                Err(error.into())
            }
        };
        drop(ending);
        result
    });
    let down = |_| Err(refusal(ErrorCode::Unavailable, "the pageserver is going down".into()));
    finishing.await.unwrap_or_else(down)
}

async fn abandon(branches: &Branches, branch: &BranchRecord, import: Import) {
    if let Err(error) = import.abandon().await {
        warn!("cannot remove an import that was cut off: {error}; trying on");
    }
    branches.abandon_import(branch).await;
}

async fn take_items(reader: &mut FrameReader, import: &mut Import) -> Result<ImportEnd, Refused> {
    loop {
        let frame = reader.expect(&[Kind::ImportItem, Kind::ImportEnd], "ImportItem or ImportEnd").await.map_err(told)?;
        if frame.header.kind == Kind::ImportEnd {
            return ImportEnd::decode(frame.payload).map_err(|error| Refused::Last(error.into()));
        }
        let item = Item::decode(frame.payload).map_err(|error| Refused::Last(error.into()))?;
        import.item(&item).await.map_err(|error| Refused::Last(error.into()))?;
    }
}

/// Reads an item and ignores it. `None` at the end of the import.
async fn next(reader: &mut FrameReader) -> Result<Option<()>, Refused> {
    let frame = reader.expect(&[Kind::ImportItem, Kind::ImportEnd], "ImportItem or ImportEnd").await.map_err(told)?;
    Ok((frame.header.kind == Kind::ImportItem).then_some(()))
}

/// Turns an error of the connection into one that the client is told, if that is still possible.
fn told(error: FrameError) -> Refused {
    match error.reply() {
        Some(reply) => Refused::Last(refusal(reply.code, reply.message)),
        None => Refused::Connection(error),
    }
}
