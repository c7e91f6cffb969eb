//! Lets a tenant for which a request waits ask the safekeepers before the others. After a start, thousands may be in line.

use super::problems::Task;
use super::tenant::Mirror;
use super::{METADATA_WAIT, MirrorError};
use ironpage_io::futures::{First, race};
use ironpage_io::sync::Permit;
use ironpage_io::time::{now, timeout};

/// Counts a request for as long as it waits.
struct Waiting<'a>(&'a Mirror);

impl Waiting<'_> {
    fn on(mirror: &Mirror) -> Waiting<'_> {
        mirror.requests.set(mirror.requests.get() + 1);
        Waiting(mirror)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.requests.set(self.0.requests.get() - 1);
    }
}

impl Mirror {
    /// Waits for the tenant's turn to ask the safekeepers.
    pub async fn turn_to_ask(&self) -> Permit {
        let urgent = async {
            self.requests.wait_for(|requests| *requests > 0).await;
            self.shared.urgent_questions.take().await
        };
        let (First::Left(permit) | First::Right(permit)) = race(self.shared.questions.take(), urgent).await;
        permit
    }

    /// Waits for something that the safekeepers' answers bring about. The error says why they do not.
    pub async fn wait_urgently(&self, condition: impl Fn() -> bool) -> Result<(), String> {
        let _waiting = Waiting::on(self);
        let _ = timeout(METADATA_WAIT, self.wait_until(|| condition() || self.is_fenced())).await;
        if condition() {
            return Ok(());
        }
        let cause = self.problems.cause(Task::Generation).or_else(|| self.problems.lasting().pop());
        Err(cause
            .unwrap_or_else(|| if self.is_fenced() { "the tenant has moved" } else { "the safekeepers take too long" }.into()))
    }

    pub async fn confirm_urgently(&self) -> Result<(), MirrorError> {
        let _waiting = Waiting::on(self);
        self.confirm_generation().await.inspect_err(|error| {
            // Any other failure would stay in the status, because no task repeats this question.
            if error.is_final() {
                self.note_failure(Task::Generation, error, now());
            }
        })
    }
}
