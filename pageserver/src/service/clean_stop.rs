//! Serves the requests for a timeline's bundle, which has the files of its last clean stop.

use super::Service;
use super::admin::Refused;
use super::error::refusal;
use super::reads::accept_term;
use crate::timeline::Timeline;
use ironpage_daemon::frames::{FrameReader, FrameWriter};
use ironpage_io::time::timeout;
use ironpage_io::{IoBuf, IoError};
use ironpage_layout::wire::clean_stop::{CleanStopRead, PIECE_BYTES_MAX};
use ironpage_layout::wire::hello::Hello;
use ironpage_layout::wire::{ErrorCode, Header, Kind};
use std::time::Duration;

/// How long an upload waits for its next piece. A host that has vanished must not hold on to disk space.
const PIECE_WAIT: Duration = Duration::from_secs(60);

pub struct Request<'a> {
    pub service: &'a Service,
    pub writer: &'a FrameWriter,
    pub header: Header,
}

impl Request<'_> {
    /// Answers the request. After the first piece of a bundle, also reads and answers all further pieces.
    pub async fn serve(mut self, hello: &Hello, payload: IoBuf, reader: &mut FrameReader) -> Result<(), Refused> {
        let timeline = self.service.timeline_of(hello).map_err(Refused::Last)?;
        accept_term(&timeline, self.header.term).await.map_err(Refused::Last)?;
        let (branches, bundles) = (self.service.branches(), self.service.branches().clean_stops());
        let _visit = branches.visit(timeline.tenant()).map_err(|error| Refused::Last(error.into()))?;
        match self.header.kind {
            Kind::CleanStopWrite => self.receive(&timeline, payload, reader).await?,
            Kind::CleanStopRemove => bundles.remove(timeline.tenant(), timeline.id()).await.map_err(storage)?,
            _ => {
                let read = CleanStopRead::decode(&payload).map_err(|error| Refused::Last(error.into()))?;
                let length = (read.length.get() as usize).min(PIECE_BYTES_MAX);
                return self.reply(&bundles.read(&timeline, read.offset.get(), length).await.map_err(storage)?).await;
            }
        }
        branches.mirrors().note_bundle(timeline.tenant());
        // The endpoint then keeps relying on its own copy. A bundle that came earlier is uploaded before the tenant moves.
        if self.header.kind == Kind::CleanStopWrite && branches.is_leaving(timeline.tenant()) {
            return Err(Refused::Last(refusal(ErrorCode::Unavailable, "the tenant is moving to another pageserver".into())));
        }
        self.reply(&[]).await
    }

    async fn receive(&mut self, timeline: &Timeline, mut piece: IoBuf, reader: &mut FrameReader) -> Result<(), Refused> {
        let bundles = self.service.branches().clean_stops();
        let mut upload = bundles.begin(timeline.tenant(), timeline.id()).await.map_err(storage)?;
        let stored = async {
            while !piece.is_empty() {
                upload.append(piece).await.map_err(storage)?;
                self.reply(&[]).await?;
                let late = |_| Refused::Last(refusal(ErrorCode::Unavailable, "the rest of a bundle did not come".into()));
                let next = reader.expect(&[Kind::CleanStopWrite], "CleanStopWrite");
                let frame = timeout(PIECE_WAIT, next).await.map_err(late)??;
                (self.header, piece) = (frame.header, IoBuf::copy_of(frame.payload));
            }
            upload.flush().await.map_err(storage)?;
            // Another endpoint may have started meanwhile, which makes this bundle stale.
            accept_term(timeline, self.header.term).await.map_err(Refused::Last)?;
            bundles.put_in_place(&upload, timeline.tenant(), timeline.id()).await.map_err(storage)?;
            // A deletion of the branch may have looked for the bundle before it was there.
            if timeline.is_deleted() {
                bundles.remove(timeline.tenant(), timeline.id()).await.map_err(storage)?;
            }
            Ok(())
        };
        let stored = stored.await;
        if stored.is_err() {
            upload.abandon().await;
        }
        stored
    }

    async fn reply(&self, bytes: &[u8]) -> Result<(), Refused> {
        let Header { request_id, term, .. } = self.header;
        Ok(self.writer.send(Kind::CleanStopReply, request_id, term, |out| out.extend_from_slice(bytes)).await?)
    }
}

fn storage(error: IoError) -> Refused {
    Refused::Last(refusal(ErrorCode::Storage, error.to_string()))
}
