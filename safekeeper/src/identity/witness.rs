//! What this safekeeper remembers of its peers' disks. `DIR/witness/<id>` has the newest moment that this peer has told.
//!
//! ```text
//! 0          8       16      24     32
//! | IRPGWIT1 | start | nonce | tick | CRC-32C of the bytes before, 4 |
//! ```

use crate::error::Result;
use ironpage_daemon::debug;
use ironpage_io::fs;
use ironpage_io::sync::Permits;
use ironpage_layout::crc::crc32c;
use ironpage_layout::wire::witness::{Mark, WitnessRequest};
use std::cell::Cell;
use std::path::{Path, PathBuf};

/// Name of the directory.
pub const DIR_NAME: &str = "witness";
const MAGIC: &[u8; 8] = b"IRPGWIT1";
/// Number of peers that can be served at the same time.
const TURNS: usize = 16;

pub struct Witness {
    dir: PathBuf,
    is_dir_durable: Cell<bool>,
    /// One permit each. Requests of one peer always take the same.
    turns: [Permits; TURNS],
}

impl Witness {
    pub fn below(data_dir: &Path) -> Witness {
        Witness {
            dir: data_dir.join(DIR_NAME),
            is_dir_durable: Cell::new(false),
            turns: std::array::from_fn(|_| Permits::new(1)),
        }
    }

    /// Returns what is remembered afterwards. If the new mark cannot be stored, as on a full disk, that is the old one.
    pub async fn serve(&self, request: &WitnessRequest) -> Result<Mark> {
        let node = request.node.get();
        let _turn = self.turns[(node % TURNS as u64) as usize].take().await;
        let path = self.dir.join(node.to_string());
        let held = match fs::read(&path).await {
            // A damaged file proves nothing against the peer.
            Ok(bytes) => decode(&bytes).unwrap_or(Mark::NONE),
            Err(error) if error.is_not_found() => Mark::NONE,
            Err(error) => return Err(error.into()),
        };
        if held != request.checked || request.new == Mark::NONE {
            return Ok(held);
        }
        match self.write(&path, request.new).await {
            Ok(()) => Ok(request.new),
            Err(error) => {
                debug!("the state of the disk of safekeeper {node} is not stored: {error}");
                Ok(held)
            }
        }
    }

    async fn write(&self, path: &Path, mark: Mark) -> Result<()> {
        if !self.is_dir_durable.get() {
            fs::create_dir_all(&self.dir).await?;
            for dir in self.dir.ancestors().take(2) {
                fs::sync_dir_anew(dir).await?;
            }
            self.is_dir_durable.set(true);
        }
        Ok(fs::write_sector(path, &encode(mark)).await?)
    }
}

fn encode(mark: Mark) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    mark.encode(&mut bytes);
    bytes.extend_from_slice(&crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Mark> {
    let (mark, _) = Mark::decode_prefix(bytes.strip_prefix(MAGIC)?).ok()?;
    (encode(mark) == bytes).then_some(mark)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_io::driver::simulator::{Disk, Faults, Simulator};

    #[test]
    fn a_witness_replaces_only_the_memory_that_the_peer_has_checked() {
        let mark = |tick: u64| Mark { start: 1.into(), nonce: 9.into(), tick: tick.into() };
        assert_eq!(encode(mark(3))[..32], [*b"IRPGWIT1", 1u64.to_le_bytes(), 9u64.to_le_bytes(), 3u64.to_le_bytes()].concat());
        let disk = Disk::new();
        let requests = [
            (2, Mark::NONE, mark(3), mark(3)),
            (2, Mark::NONE, mark(1), mark(3)),
            (2, mark(3), Mark::NONE, mark(3)),
            (3, Mark::NONE, Mark::NONE, Mark::NONE),
            (2, mark(3), mark(4), mark(4)),
            (2, mark(3), mark(5), mark(4)),
        ];
        for (seed, (node, checked, new, expected)) in (1..).zip(requests) {
            let request = WitnessRequest { node: node.into(), checked, new };
            let simulator = Box::new(Simulator::new(seed, disk.clone(), Faults::default()));
            let held = ironpage_io::run_on(simulator, || async { Witness::below(Path::new("/")).serve(&request).await });
            assert_eq!(held.unwrap().unwrap(), expected, "request {seed}");
            disk.crash(seed);
        }
    }
}
