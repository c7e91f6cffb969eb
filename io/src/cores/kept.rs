//! A value that stays on its core for as long as another core needs it.

use super::{Call, CoreId, call, current, local, local_or_default, post};
use crate::collections::Map;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::rc::Rc;

/// The values that a core keeps for others, by their numbers.
#[derive(Default)]
struct Shelf {
    values: RefCell<Map<u64, Rc<dyn Any>>>,
    next_number: Cell<u64>,
}

/// Owns a value that cannot leave its core. The value is dropped there soon after this is dropped.
#[must_use]
pub struct Kept<T> {
    core: CoreId,
    number: u64,
    value: PhantomData<fn() -> T>,
}

impl<T: 'static> Kept<T> {
    /// Keeps `value` on the current core.
    pub fn new(value: T) -> Kept<T> {
        let shelf = local_or_default::<Shelf>();
        let number = shelf.next_number.replace(shelf.next_number.get() + 1);
        shelf.values.borrow_mut().insert(number, Rc::new(value));
        Kept { core: current(), number, value: PhantomData }
    }

    /// Runs `work` with the value, on its core. Once this was called, the owner must stay on the caller's core: a drop elsewhere
    /// could overtake the call.
    pub fn call<F>(&self, work: impl FnOnce(Rc<T>) -> F + Send + 'static) -> Call<F::Output>
    where
        F: Future<Output: Send> + 'static,
    {
        let number = self.number;
        call(self.core, move || {
            let value = local::<Shelf>().and_then(|shelf| shelf.values.borrow().get(&number).cloned()?.downcast().ok());
            work(value.expect("a value is kept until its owner's last call has begun"))
        })
    }
}

impl<T> Drop for Kept<T> {
    fn drop(&mut self) {
        let number = self.number;
        post(self.core, 0, move || drop(local::<Shelf>().and_then(|shelf| shelf.values.borrow_mut().remove(&number))));
    }
}
