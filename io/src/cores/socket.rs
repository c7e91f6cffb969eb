//! Moves a connection to another core.

use crate::driver::Handle;
use crate::net::{Reader, Stream, Writer};
use std::sync::Arc;
use std::thread::{self, ThreadId};

/// A connected socket that belongs to no core. It closes when it is dropped.
pub struct Socket {
    /// Set until the socket is attached.
    handle: Option<Handle>,
    peer: Arc<str>,
    /// The only thread that may use the handle, if that is the simulator's.
    thread: Option<ThreadId>,
}

// SAFETY: a descriptor of the kernel belongs to the whole process. That of the simulator is only touched after a check of the thread.
unsafe impl Send for Socket {}

impl Socket {
    /// Takes the halves of a stream. No read or write may be under way, also none whose future was dropped.
    pub fn detach(reader: Reader, writer: Writer) -> Socket {
        let (handle, peer) = reader.into_handle(writer);
        Socket { thread: (!handle.is_of_kernel()).then(|| thread::current().id()), handle: Some(handle), peer }
    }

    /// The stream, on the current core.
    pub fn attach(mut self) -> Stream {
        let handle = self.take().expect("only this function and the drop take the handle");
        Stream::new(handle, self.peer.clone())
    }

    fn take(&mut self) -> Option<Handle> {
        if self.thread.is_some_and(|thread| thread != thread::current().id()) {
            std::mem::forget(self.handle.take());
            panic!("a simulated socket has left the simulator's thread");
        }
        self.handle.take()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.handle.is_some() {
            drop(self.take());
        }
    }
}
