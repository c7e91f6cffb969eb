//! Brings a client's cancel request to the backend that runs its query, and to no query of another client.

use crate::backend::CancelKey;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// Postgres ignores a cancel request that comes before it has read the query. So the request for a query that had to wait is sent
/// after each of these pauses, until the backend answers.
const PAUSES_MS: [u64; 4] = [20, 200, 1000, 3000];

#[derive(Clone, Copy, Default)]
struct State {
    /// Counts the times that the client has gone from having no backend to wanting one.
    request: u64,
    is_waiting: bool,
    backend: Option<CancelKey>,
    has_answered: bool,
    /// A cancel request was sent, and Postgres has not confirmed that it has signalled the backend.
    is_unconfirmed: bool,
}

#[derive(Default)]
struct Shared {
    state: watch::Sender<State>,
    /// Held while a request is on its way.
    sending: Mutex<()>,
}

#[derive(Clone, Default)]
pub struct Canceller(Arc<Shared>);

impl Canceller {
    /// `send` brings a cancel request to Postgres, and returns true once Postgres has closed that connection. If the client's
    /// query waits for a backend, this waits too.
    pub async fn cancel<F: Future<Output = bool>>(&self, send: impl Fn(CancelKey) -> F) {
        let mut states = self.0.state.subscribe();
        let first = *states.borrow();
        if !first.is_waiting {
            return self.send_if(|state| state.request == first.request, &send).await;
        }
        for pause in PAUSES_MS.map(Duration::from_millis) {
            let _ = states.wait_for(|state| state.request != first.request || !state.is_waiting).await;
            tokio::time::sleep(pause).await;
            self.send_if(|state| state.request == first.request, &send).await;
            let has_ended = |state: &State| state.request != first.request || state.has_answered;
            if tokio::time::timeout(pause, states.wait_for(has_ended)).await.is_ok() {
                return;
            }
        }
    }

    async fn send_if<F: Future<Output = bool>>(&self, is_wanted: impl Fn(&State) -> bool, send: &impl Fn(CancelKey) -> F) {
        let _sending = self.0.sending.lock().await;
        let mut target = None;
        self.change(|state| {
            target = state.backend.filter(|_| is_wanted(state)).map(|key| (key, state.is_unconfirmed));
            state.is_unconfirmed |= target.is_some();
        });
        if let Some((key, was_unconfirmed)) = target
            && send(key).await
        {
            self.change(|state| state.is_unconfirmed = was_unconfirmed);
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        // Waking nobody would cost more than the rest of a change.
        self.0.state.send_if_modified(|state| {
            change(state);
            self.0.state.receiver_count() > 0
        });
    }

    pub(crate) fn begin_request(&self) {
        self.change(|state| *state = State { request: state.request + 1, is_waiting: true, has_answered: false, ..*state });
    }

    pub(crate) fn attach(&self, backend: CancelKey) {
        self.change(|state| (state.backend, state.is_waiting) = (Some(backend), false));
    }

    /// The backend has failed the request, which now waits for another.
    pub(crate) fn wait_again(&self) {
        self.change(|state| (state.backend, state.is_waiting) = (None, true));
    }

    pub(crate) fn note_answer(&self) {
        self.change(|state| state.has_answered = true);
    }

    /// Ends the request. Returns false if a cancel request may still reach the backend, so that nobody else may get it.
    pub(crate) async fn detach(&self) -> bool {
        let mut is_unconfirmed = false;
        self.change(|state| {
            (state.backend, state.is_waiting, state.has_answered) = (None, false, true);
            is_unconfirmed = state.is_unconfirmed;
        });
        if is_unconfirmed {
            let _sending = self.0.sending.lock().await;
            self.change(|state| is_unconfirmed = std::mem::take(&mut state.is_unconfirmed));
        }
        !is_unconfirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use tokio::time::sleep;

    const PAUSE: Duration = Duration::from_millis(5);

    #[tokio::test]
    async fn a_backend_is_not_given_back_while_a_cancel_request_is_on_its_way() {
        for is_confirmed in [true, false] {
            let (canceller, events) = (Canceller::default(), RefCell::new(Vec::new()));
            canceller.begin_request();
            canceller.attach([1; 8]);
            let send = |_| async {
                sleep(PAUSE).await;
                events.borrow_mut().push("sent");
                is_confirmed
            };
            let detach = async {
                assert_eq!(canceller.detach().await, is_confirmed);
                events.borrow_mut().push("detached");
            };
            tokio::join!(biased; canceller.cancel(send), detach);
            assert_eq!(events.into_inner(), ["sent", "detached"]);
        }
    }

    #[tokio::test]
    async fn the_cancel_request_of_a_waiting_query_reaches_its_backend_and_no_later_query() {
        for is_slow in [true, false] {
            let (canceller, keys) = (Canceller::default(), RefCell::new(Vec::new()));
            let send = |key| {
                keys.borrow_mut().push(key);
                canceller.note_answer();
                async { true }
            };
            canceller.cancel(send).await;
            canceller.begin_request();
            let client = async {
                sleep(PAUSE).await;
                canceller.attach([1; 8]);
                if !is_slow {
                    canceller.detach().await;
                    canceller.begin_request();
                    canceller.attach([2; 8]);
                }
            };
            tokio::join!(biased; canceller.cancel(send), client);
            assert_eq!(keys.into_inner(), if is_slow { vec![[1; 8]] } else { vec![] });
        }
    }
}
