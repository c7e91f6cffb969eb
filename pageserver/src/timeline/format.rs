//! Whether a timeline's pages have checksums. pg_control says so, and is read late if that may need the bucket.

use super::head::read_control;
use super::{HeadError, Timeline};
use crate::reconstruct::{ReconstructError, Redo};
use crate::worker::HintBits;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::{Key, Lsn};
use std::rc::Rc;

/// How the pages of a timeline are made.
pub(super) struct Format {
    /// Whether pages are served with checksums. This is a property of the cluster, which can only change while it is shut down.
    pub checksums: bool,
    pub redo: Redo,
}

impl Timeline {
    pub(super) async fn format(&self) -> Result<&Format, ReconstructError> {
        match self.format.get() {
            Some(format) => Ok(format),
            None if self.store.is_part() => Box::pin(self.ask_for_format()).await,
            None => Box::pin(self.load_format()).await,
        }
    }

    /// `control` may be from any LSN of this timeline or its bases.
    pub(super) fn learn_format(&self, control: &ControlFile) -> &Format {
        self.format_with(control.data_checksum_version.get() != 0)
    }

    async fn ask_for_format(&self) -> Result<&Format, ReconstructError> {
        let ask = async |main: Rc<Timeline>| match main.format.get() {
            Some(format) => Ok(format.checksums),
            None => main.load_format().await.map(|format| format.checksums),
        };
        Ok(self.format_with(self.ask_main(ask).await.ok_or_else(|| self.gone())??))
    }

    fn format_with(&self, checksums: bool) -> &Format {
        self.format.get_or_init(|| {
            let hint_bits = if checksums { HintBits::Logged } else { HintBits::Unlogged };
            Format { checksums, redo: Redo::new(self.worker.for_hint_bits(hint_bits)) }
        })
    }

    /// Takes the format of the last base, so that all branches of a root share one read.
    async fn load_format(&self) -> Result<&Format, ReconstructError> {
        let root = self.bases().last();
        let root = root.as_deref().unwrap_or(self);
        let known = match root.format.get() {
            Some(known) => known,
            None => root.learn_format(&root.any_control().await?),
        };
        Ok(self.format.get_or_init(|| known.for_branch()))
    }

    async fn any_control(&self) -> Result<ControlFile, ReconstructError> {
        let store = &self.store;
        // A deleted timeline has only the states that others read.
        let lsn = store.last_pin().filter(|_| store.cutoff() == Lsn::MAX).unwrap_or(store.last_record_lsn());
        read_control(store, lsn).await.map_err(|error| match error {
            HeadError::Store(error) => error.into(),
            _ => ReconstructError::Corrupt { key: Key::control(), lsn, why: "it is not a valid pg_control" },
        })
    }
}

impl Format {
    /// The same format, with counters of its own.
    pub fn for_branch(&self) -> Format {
        Format { checksums: self.checksums, redo: Redo::new(self.redo.worker().clone()) }
    }
}
