//! `hw`: finds out whether a machine, its disk and its network are good enough.

mod advice;
mod cores;
mod disk;
mod fio;
pub mod flush;
mod kernel;
mod memory;
mod model;
mod network;
mod place;
mod processor;
mod stops;

use crate::device::{fill_device, make_file};
use crate::echo::{Address, Server};
use crate::frame::{self, Output};
use crate::plan::{Size, least, slice};
use crate::report::Report;
use crate::{progress, scratch};
use anyhow::{Context, ensure};
use place::Place;
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(clap::Args, Clone)]
pub struct Arguments {
    /// Where the daemons' data will lie: an empty or new directory, removed afterwards; one on each disk to measure. Or a raw
    /// block device, whose contents are lost.
    #[arg(long, value_delimiter = ',', default_values = ["/var/tmp/ironpage-bench-hw"], value_name = "DIR,...")]
    dir: Vec<PathBuf>,
    /// The device may be overwritten.
    #[arg(long)]
    allow_raw_device: bool,
    /// Size of the file that is read; more than the device caches. One of a quarter is written.
    #[arg(long, default_value = "4G", value_name = "SIZE")]
    size: Size,
    /// What is measured.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Cpu, Part::Memory, Part::Kernel, Part::Disk, Part::Network], value_name = "PART,...")]
    only: Vec<Part>,
    /// The whole measurement ends after about this time.
    #[arg(long, default_value = "5m", value_parser = frame::parse_time, value_name = "90s|30m|2h")]
    time: Duration,
    /// Write the device model, which the daemons read (--device-model), to this file. The daemons of a cluster find it as
    /// device-model.toml in the cluster's directory. A good model takes two minutes for the disk.
    #[arg(long, value_name = "FILE")]
    model: Option<PathBuf>,
    /// Answer `hw --connect` of another host on this address, until interrupted; measures nothing.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "connect")]
    serve: Option<String>,
    /// Measure the network to another host that runs `hw --serve`.
    #[arg(long, value_name = "HOST:PORT")]
    connect: Option<String>,
    #[command(flatten)]
    output: Output,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    Cpu,
    Memory,
    Kernel,
    Disk,
    Network,
    /// Patterns of the disk by fio, in turn with this program.
    Fio,
}

/// The CPU, memory and network measurements each get the whole time divided by this.
const CPU_SHARE: u32 = 30;
const NETWORK_SHARE: u32 = 8;
/// The disk's time is divided by this if fio and the disk itself are both measured.
const FIO_SHARE: u32 = 4;

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    if let Some(address) = &arguments.serve {
        let server = Server::start(Address::Tcp(address.clone()), None)?;
        eprintln!("answering on {address}; on the other host: ironpage-bench hw --connect {address}; Ctrl-C ends it");
        return server.until_interrupted();
    }
    frame::measure("hw", &arguments.output, |report| measure(arguments, report))
}

fn measure(arguments: &Arguments, report: &mut Report) -> anyhow::Result<()> {
    let has = |part: Part| arguments.only.contains(&part);
    let dirs = &arguments.dir;
    ensure!(arguments.model.is_none() || has(Part::Disk), "--model needs the disk measured: add disk to --only");
    ensure!(arguments.model.is_none() || dirs.len() == 1, "--model describes one disk: name one --dir");
    let shown: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    report.set("dir", shown.join(", "));
    report.set("time", format!("{} s", arguments.time.as_secs()));
    let take = |dir: &PathBuf| Place::take(dir, arguments.allow_raw_device, arguments.size);
    let places = dirs.iter().map(take).collect::<anyhow::Result<Vec<_>>>()?;
    progress::begin(arguments.expected(), &scratch::promise(shown.join(" and ")));

    if has(Part::Kernel) {
        let (section, advice) = kernel::examine(dirs);
        report.sections.push(section);
        report.notes.extend(advice);
    }
    if has(Part::Cpu) {
        report.sections.push(processor::measure(arguments.time / CPU_SHARE)?);
        report.sections.push(stops::measure(arguments.time / CPU_SHARE)?);
    }
    if has(Part::Memory) {
        report.sections.push(memory::measure(arguments.time / CPU_SHARE)?);
    }
    if has(Part::Network) {
        let time = arguments.time / NETWORK_SHARE;
        report.sections.push(network::loopback(&place::socket(), slice(time, Duration::ZERO, network::SLICES))?);
    }
    if let Some(address) = &arguments.connect {
        report.sections.push(network::remote(address, slice(arguments.time / NETWORK_SHARE, Duration::ZERO, 9))?);
    }
    report.notes.extend(advice::of(&report.sections));
    if has(Part::Disk) || has(Part::Fio) {
        for (number, place) in places.iter().enumerate() {
            let time = report.left_of(arguments.time) / (places.len() - number) as u32;
            let (sections, notes) = (report.sections.len(), report.notes.len());
            measure_disk(arguments, place, time, report)?;
            if places.len() > 1 {
                let name = place.path().display();
                report.sections.iter_mut().skip(sections).for_each(|section| section.title += &format!(", {name}"));
                report.notes.iter_mut().skip(notes).for_each(|note| *note = format!("{name}: {note}"));
            }
        }
    }
    Ok(())
}

impl Arguments {
    /// Expected duration: the requested one, unless a meaningful measurement takes longer.
    fn expected(&self) -> Duration {
        let has = |part: Part| self.only.contains(&part);
        let disk = if has(Part::Disk) { least(disk_slices()) } else { Duration::ZERO };
        let fio = if has(Part::Fio) { fio::least() } else { Duration::ZERO };
        self.time.max((disk + fio) * self.dir.len() as u32)
    }
}

/// Number of timed slices on each disk.
fn disk_slices() -> usize {
    disk::slices() + flush::SLICES + cores::SLICES
}

fn measure_disk(arguments: &Arguments, place: &Place, time: Duration, report: &mut Report) -> anyhow::Result<()> {
    let has = |part: Part| arguments.only.contains(&part);
    let (begun, files) = (Instant::now(), place.files());
    report.set(&format!("device of {}", place.path().display()), place.device());
    report.set("read file", Size(files.read.bytes));
    report.set("written file", Size(files.write.bytes));
    if place.is_raw() {
        progress::step(format!("filling {}", Size(files.read.bytes)));
        fill_device(&files.read.path, files.read.bytes)?;
    } else {
        for target in [&files.read, &files.write] {
            progress::step(format!("making a file of {}", Size(target.bytes)));
            make_file(&target.path, target.bytes)?;
        }
    }
    // Creating the files has taken some of the time.
    let time = time.saturating_sub(begun.elapsed());
    let of_fio = match (has(Part::Fio), has(Part::Disk)) {
        (false, _) => Duration::ZERO,
        (true, true) => (time / FIO_SHARE).max(fio::least()),
        (true, false) => time,
    };
    if has(Part::Disk) {
        let slice = slice(time, of_fio, disk_slices());
        let results = disk::measure(&files, slice)?;
        let piece = disk::piece(&results);
        let flushes = flush::measure(place.path(), &files.write, slice, !place.is_raw())?;
        let writes = disk::write_bytes_per_second(&results);
        let writes = flush::sustained_bytes_per_second(&flushes).map_or(writes, |sustained| writes.min(sustained));
        let shares = disk::shares(&files, piece, writes, slice)?;
        let mut sections = disk::sections(&results, &shares, piece);
        sections.push(flush::section(&flushes));
        sections.push(cores::measure(&files, slice)?);
        report.notes.extend(advice::of(&sections));
        report.sections.extend(sections);
        let device_model = model::build(report, place, &results, (&shares, writes), &flushes);
        report.sections.push(model::section(&device_model));
        if let Some(path) = &arguments.model {
            std::fs::write(path, device_model.to_string()).with_context(|| format!("writing {}", path.display()))?;
        }
        if place.is_raw() {
            report.note("measured on the raw device: a file system costs something on top");
        }
    }
    if has(Part::Fio) {
        report.sections.push(fio::measure(&files.read, &files.write, of_fio)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
