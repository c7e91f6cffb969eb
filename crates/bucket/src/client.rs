//! Requests with deadlines, retries and counters. These take and give objects as they are stored; `encryption` has the requests that
//! everybody else uses.

use crate::encryption::{Encryption, KeySource};
use crate::{Executor, Failure, Listed, Pending, Put};
use bytes::Bytes;
use ironpage_io::backoff::Backoff;
use ironpage_io::time::timeout;
use ironpage_layout::bucket::Name;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const ATTEMPTS_MAX: u32 = 5;
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// The first attempt may take this long, plus the time of its bytes at `BYTES_PER_S_MIN`. Each timeout doubles that.
const DEADLINE_MIN: Duration = Duration::from_secs(4);
const BYTES_PER_S_MIN: u64 = 1 << 20;

/// A request failed in all its attempts.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot {verb} {url}: {failure}")]
pub struct Error {
    pub verb: &'static str,
    pub url: String,
    pub failure: Failure,
}

/// A bucket. This is a handle: clones share the executor and the counters.
#[derive(Clone)]
pub struct Bucket(Rc<Shared>);

struct Shared {
    url: String,
    executor: Box<dyn Executor>,
    encryption: Encryption,
    requests: Cell<u64>,
    failures: Cell<u64>,
    uploaded_bytes: Cell<u64>,
    downloaded_bytes: Cell<u64>,
    deletions: Cell<u64>,
    archived: RefCell<BTreeSet<String>>,
}

impl Bucket {
    /// `url` is only for messages.
    pub fn new(url: impl Into<String>, executor: impl Executor + 'static) -> Bucket {
        Bucket::with_keys(url, executor, None)
    }

    /// With `keys`, the tenants' objects are written encrypted.
    pub fn with_keys(url: impl Into<String>, executor: impl Executor + 'static, keys: Option<Box<dyn KeySource>>) -> Bucket {
        let [requests, failures, uploaded_bytes, downloaded_bytes, deletions] = Default::default();
        let (url, executor) = (url.into(), Box::new(executor));
        Bucket(Rc::new(Shared {
            url,
            executor,
            encryption: Encryption::new(keys),
            requests,
            failures,
            uploaded_bytes,
            downloaded_bytes,
            deletions,
            archived: RefCell::default(),
        }))
    }

    pub fn url(&self) -> &str {
        &self.0.url
    }

    pub(crate) fn encryption(&self) -> &Encryption {
        &self.0.encryption
    }

    /// It is no error if a [`Put::New`] finds an object, because an earlier attempt may have stored it. Only reading it back tells.
    pub async fn put_raw(&self, key: &str, bytes: Bytes, how: Put) -> Result<(), Error> {
        let length = bytes.len() as u64;
        match self.request("write", key, length, || self.0.executor.put(key, bytes.clone(), how)).await {
            Err(Error { failure: Failure::Exists, .. }) => Ok(()),
            result => result.inspect(|()| self.0.uploaded_bytes.update(|bytes| bytes + length)),
        }
    }

    pub(crate) async fn link_raw(&self, key: &str, file: &Path) -> Result<bool, Error> {
        self.0.executor.link(key, file).await.map_err(|failure| self.error("write", key, failure))
    }

    /// Reads a whole object, or returns `None` if there is none. Its expected `length` only sets the deadline. The bytes are not
    /// checked.
    pub async fn get(&self, key: &str, length: u64) -> Result<Option<Bytes>, Error> {
        self.read(key, None, length).await
    }

    /// Like [`Bucket::get`], for as much of `range` as the object has.
    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        self.read(key, Some(range.clone()), range.end.saturating_sub(range.start)).await
    }

    /// Reads an object until `check` accepts it. Returns the inner error only if the same bytes come twice in a row, so that they
    /// were not damaged on their way.
    pub async fn get_checked<T, E>(
        &self,
        key: &str,
        length: u64,
        check: impl AsyncFn(Bytes) -> Result<T, E>,
    ) -> Result<Option<Result<T, E>>, Error> {
        self.read_until(key, async || self.get(key, length).await, check).await
    }

    /// [`Bucket::get_checked`] for any way to `read`.
    pub(crate) async fn read_until<T, E>(
        &self,
        key: &str,
        read: impl AsyncFn() -> Result<Option<Bytes>, Error>,
        check: impl AsyncFn(Bytes) -> Result<T, E>,
    ) -> Result<Option<Result<T, E>>, Error> {
        let mut before = None;
        for _ in 0..ATTEMPTS_MAX {
            let Some(bytes) = read().await? else { return Ok(None) };
            let checked = check(bytes.clone()).await;
            if checked.is_ok() || before.replace(bytes.clone()) == Some(bytes) {
                return Ok(Some(checked));
            }
        }
        Err(self.error("read", key, Failure::Passing("the store returns different wrong bytes each time".into())))
    }

    pub async fn get_raw(&self, key: &str, range: Option<Range<u64>>, length: u64) -> Result<Option<Bytes>, Error> {
        match self.request("read", key, length, || self.0.executor.get(key, range.clone())).await {
            Err(Error { failure: Failure::NotFound, .. }) => Ok(None),
            result => result.inspect(|bytes| self.0.downloaded_bytes.update(|sum| sum + bytes.len() as u64)).map(Some),
        }
    }

    pub async fn list_raw(&self, prefix: &str) -> Result<Vec<Listed>, Error> {
        let (mut all, mut archived, mut next) = (Vec::new(), Vec::new(), None::<String>);
        loop {
            let page = self.request("list", prefix, 0, || self.0.executor.list(prefix, next.as_deref())).await?;
            all.extend(page.objects);
            archived.extend(page.archived.into_iter().filter(|key| key.starts_with(Name::PREFIX)));
            match page.next {
                None => {
                    let mut known = self.0.archived.borrow_mut();
                    known.retain(|key| !key.starts_with(prefix));
                    known.extend(archived);
                    return Ok(all);
                }
                same if same == next => {
                    return Err(self.error("list", prefix, Failure::Refused("the store repeats a page".into())));
                }
                other => next = other,
            }
        }
    }

    pub async fn delete_raw(&self, key: &str) -> Result<(), Error> {
        self.request("delete", key, 0, || self.0.executor.delete(key)).await?;
        self.0.deletions.update(|count| count + 1);
        self.0.archived.borrow_mut().remove(key);
        Ok(())
    }

    /// The keys of the tenants' objects that the last listings showed in an archive storage class.
    pub fn archived(&self) -> Vec<String> {
        self.0.archived.borrow().iter().cloned().collect()
    }

    /// A sentence if there are [`Bucket::archived`] objects.
    pub fn archive_problem(&self) -> Option<String> {
        let archived = self.0.archived.borrow();
        Some(format!(
            "an archive storage class holds {} of the bucket's objects, such as {}, so they cannot be read when they are needed. \
             Remove the lifecycle rule that moves them, restore them in the store, and copy them back to a standard class",
            archived.len(),
            archived.first()?
        ))
    }

    /// See [`Executor::warning`].
    pub fn warning(&self) -> Option<String> {
        self.0.executor.warning()
    }

    pub fn failed_requests(&self) -> u64 {
        self.0.failures.get()
    }

    /// Counters by name, for the status.
    pub fn counters(&self) -> [(&'static str, u64); 5] {
        [
            ("bucket_requests", self.0.requests.get()),
            ("bucket_failed_requests", self.0.failures.get()),
            ("bucket_uploaded_bytes", self.0.uploaded_bytes.get()),
            ("bucket_downloaded_bytes", self.0.downloaded_bytes.get()),
            ("bucket_deletions", self.0.deletions.get()),
        ]
    }

    /// Repeats `attempt` while it fails in a passing way. `bytes` sets its deadline; `verb` and `key` are for the error.
    pub async fn request<'a, T>(
        &self,
        verb: &'static str,
        key: &str,
        bytes: u64,
        attempt: impl Fn() -> Pending<'a, T>,
    ) -> Result<T, Error> {
        let (mut backoff, mut attempts) = (Backoff::new(RETRY_MIN, RETRY_MAX), 0);
        let mut deadline = DEADLINE_MIN + Duration::from_secs(bytes / BYTES_PER_S_MIN);
        loop {
            attempts += 1;
            self.0.requests.update(|count| count + 1);
            let result = timeout(deadline, attempt()).await.unwrap_or_else(|_| {
                let failure = Failure::Passing(format!("no answer within {} s", deadline.as_secs()));
                deadline *= 2;
                Err(failure)
            });
            if let Err(Failure::Passing(_) | Failure::Refused(_)) = result {
                self.0.failures.update(|count| count + 1);
            }
            match result {
                Err(Failure::Passing(_)) if attempts < ATTEMPTS_MAX => backoff.wait().await,
                result => return result.map_err(|failure| self.error(verb, key, failure)),
            }
        }
    }

    pub fn error(&self, verb: &'static str, key: &str, failure: Failure) -> Error {
        Error { verb, url: format!("{}/{key}", self.url().trim_end_matches('/')), failure }
    }
}
