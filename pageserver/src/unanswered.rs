//! Counts the questions that each safekeeper has not answered yet.
//!
//! Most questions wait only for a majority. Without a limit, those to a silent safekeeper would pile up, each with a socket.

use ironpage_daemon::cli::Address;
use ironpage_io::time::{Instant, now};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Most questions that are on their way to one safekeeper, for all tenants.
pub const QUESTIONS_MAX: usize = 256;
/// A safekeeper counts as silent once it has answered nothing for this long after a question.
pub const SILENCE: Duration = Duration::from_millis(500);

/// For each address, when the first question after its last answer was sent. Every open question holds a clone.
#[derive(Default)]
pub struct Unanswered(RefCell<BTreeMap<String, Question>>);

/// A question on its way. It is over when this is dropped.
#[derive(Clone, Default)]
pub struct Question(Rc<Cell<Option<Instant>>>);

impl Unanswered {
    /// `None` if the safekeeper has too many open questions.
    pub fn begin(&self, address: &Address) -> Option<Question> {
        let mut all = self.0.borrow_mut();
        let question = all.entry(address.text.clone()).or_default();
        question.0.update(|since| since.or(Some(now())));
        (Rc::strong_count(&question.0) <= QUESTIONS_MAX).then(|| question.clone())
    }

    pub fn is_silent(&self, address: &Address) -> bool {
        let since = self.0.borrow().get(&address.text).and_then(|question| question.0.get());
        since.is_some_and(|since| since.elapsed() >= SILENCE)
    }
}

impl Question {
    pub fn answered(self) {
        self.0.set(None);
    }
}
