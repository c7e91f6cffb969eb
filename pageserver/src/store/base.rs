//! A branch's base: the store of an ancestor, where reads continue that find no whole state in the branch's own store.

use super::{Ancestor, Pin, Store, StoreError};
use ironpage_io::cores::Kept;
use ironpage_layout::Lsn;
use std::rc::Rc;

/// Keeps a base readable at the LSN where the branch left it. A read holds it together with the branch's layers, so the base's
/// files stay until the last read that needs them has ended.
pub(super) struct Base {
    pub store: Store,
    pub lsn: Lsn,
    _pin: Option<Pin>,
    /// For the base of a part: the base of the main store, which has the pin.
    _main: Option<Kept<Rc<Base>>>,
}

impl Base {
    pub fn new(store: Store, lsn: Lsn) -> Result<Rc<Base>, StoreError> {
        let pin = (!crate::planted::planted("branch-forgets-its-pin")).then(|| store.pin(lsn)).transpose()?;
        store.inner.readers.update(|readers| readers + 1);
        Ok(Rc::new(Base { store, lsn, _pin: pin, _main: None }))
    }

    pub fn of_part(store: Store, lsn: Lsn, main: Kept<Rc<Base>>) -> Rc<Base> {
        store.inner.readers.update(|readers| readers + 1);
        Rc::new(Base { store, lsn, _pin: None, _main: Some(main) })
    }

    pub fn named(&self) -> Ancestor {
        Ancestor { timeline: self.store.timeline().timeline, lsn: self.lsn }
    }
}

impl Drop for Base {
    fn drop(&mut self) {
        self.store.inner.readers.update(|readers| readers - 1);
    }
}

/// Where the reads of a store continue.
#[derive(Clone)]
pub(super) enum Below {
    Nothing,
    /// The manifest names a base, whose store was not given yet.
    Named(Ancestor),
    Base(Rc<Base>),
}

impl Below {
    pub fn named(&self) -> Option<Ancestor> {
        match self {
            Below::Nothing => None,
            Below::Named(named) => Some(*named),
            Below::Base(base) => Some(base.named()),
        }
    }

    /// The base of `store`, if it has one. Fails if the base cannot be read yet.
    pub fn ready(&self, store: &Store) -> Result<Option<Rc<Base>>, StoreError> {
        let timeline = store.timeline().timeline;
        match self {
            Below::Nothing => Ok(None),
            Below::Named(named) => Err(StoreError::NoAncestor { timeline, ancestor: named.timeline }),
            Below::Base(base) => match base.store.last_record_lsn() {
                last if last < base.lsn => {
                    Err(StoreError::AncestorBehind { timeline, ancestor: base.named().timeline, last, needed: base.lsn })
                }
                _ => Ok(Some(base.clone())),
            },
        }
    }
}

impl Store {
    /// The timeline where reads continue, and the LSN at which they read it. `None` if this store has everything.
    pub fn base(&self) -> Option<Ancestor> {
        self.inner.state.borrow().below.named()
    }

    /// Gives the store that [`Store::base`] names, and pins it. Call this once, before anything is read here or collected there.
    pub fn set_base(&self, base: Store) -> Result<(), StoreError> {
        let Below::Named(named) = self.inner.state.borrow().below else { panic!("a base is given once, and only to a branch") };
        assert_eq!(base.timeline().timeline, named.timeline, "the base is the one that the manifest names");
        self.inner.state.borrow_mut().below = Below::Base(Base::new(base, named.lsn)?);
        self.send_files_and_base();
        Ok(())
    }

    /// Called before the files of a deleted store are removed. Frees its base and its disk space, even if a connection still has the store.
    pub fn release(&self) {
        drop(self.inner.state.borrow_mut().possibly_below.take());
        let named = self.base().map_or(Below::Nothing, Below::Named);
        self.inner.state.borrow_mut().below = named;
        self.inner.context().close_files();
        self.tell_parts(Store::release);
    }

    /// Number of stores that have this one as their base.
    pub fn readers(&self) -> usize {
        self.inner.readers.get()
    }

    /// The base, its base, and so on.
    pub(super) fn bases(&self) -> impl Iterator<Item = Rc<Base>> + use<> {
        let base_of = |store: &Store| match &store.inner.state.borrow().below {
            Below::Base(base) => Some(base.clone()),
            Below::Nothing | Below::Named(_) => None,
        };
        std::iter::successors(base_of(self), move |base| base_of(&base.store))
    }

    pub(super) fn with_bases(&self) -> impl Iterator<Item = Store> {
        std::iter::once(self.clone()).chain(self.bases().map(|base| base.store.clone()))
    }

    /// Below this LSN, pages may be missing or too new, because they come from a base backup that ended here.
    pub fn consistent_from(&self) -> Lsn {
        self.bases().last().map_or(self.timeline().readable_lsn, |base| base.store.timeline().readable_lsn)
    }

    /// The store to which versions at `lsn` belong: this one, or else the nearest base that does not begin after `lsn`.
    pub(super) fn owner_of(&self, lsn: Lsn) -> Store {
        self.bases().take_while(|base| lsn < base.lsn).last().map_or_else(|| self.clone(), |base| base.store.clone())
    }
}
