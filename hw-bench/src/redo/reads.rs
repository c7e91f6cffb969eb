//! Measures reads of pages with a hundred deltas, like a pageserver does them from its memory layers. Only the socket is missing.

use super::measure::{Plan, Spread};
use super::peer::worker;
use crate::Options;
use crate::version;
use anyhow::Context;
use ironpage_layout::value::RelCuts;
use ironpage_layout::{Fork, Key, Lsn, RelTag, TenantId, TimelineId, Value};
use ironpage_pageserver::layers::Access;
use ironpage_pageserver::reconstruct::{ForkState, Redo, relation_page};
use ironpage_pageserver::store::{Store, StoreConfig, TimelineRecord};
use std::borrow::Cow;
use std::fmt::Display;
use std::hint::black_box;
use std::time::Instant;

const START: Lsn = Lsn(8);

/// Nanoseconds for the first read of each page. A second read would profit from the first. `None` if no page has that many
/// deltas.
pub fn measure(options: &Options, plan: &Plan) -> anyhow::Result<Option<Spread>> {
    let worker = worker(options)?;
    let dir = options.dir.join("reads");
    let outcome = ironpage_io::run(ironpage_io::Config::default(), || async {
        let config = StoreConfig { memory_bytes_max: 1 << 30, ..StoreConfig::default() };
        let store = Store::create(&dir, timeline(), config).await.map_err(told)?;
        let (mut forks, mut end) = (Vec::new(), START);
        for (chain, relation) in plan.chains().zip(1..) {
            let (place, _) = chain.steps.first().context("a page without deltas")?;
            let rel = RelTag { tablespace: 1, database: 1, relation };
            let key = Key::page(rel, Fork::Main, place.block);
            store.put(key, START, &Value::Image(Cow::Borrowed(chain.base)));
            chain.steps.iter().for_each(|(place, value)| store.put(key, place.end_lsn, value));
            end = chain.steps.iter().fold(end, |end, (place, _)| end.max(place.end_lsn));
            forks.push((rel, place.block));
        }
        store.set_last_record(end, START);
        let (redo, mut times) = (Redo::new(worker), Vec::new());
        for (rel, block) in forks {
            let fork = ForkState { rel, fork: Fork::Main, lsn: end, blocks: u32::MAX, cuts: RelCuts::default() };
            let begin = Instant::now();
            black_box(relation_page(&store, &redo, &fork, block, &Access::default()).await.map_err(told)?);
            times.push(begin.elapsed().as_nanos() as f64);
        }
        store.close().await;
        anyhow::Ok(Spread::of(&mut times))
    });
    outcome.context("starting a ring")?
}

/// The pageserver's errors cannot leave its core, so pass on their text.
fn told(error: impl Display) -> anyhow::Error {
    anyhow::anyhow!("{error}")
}

fn timeline() -> TimelineRecord {
    TimelineRecord {
        tenant: TenantId([1; 16]),
        timeline: TimelineId([1; 16]),
        name: "main".into(),
        system_id: 1,
        postgres_version: version::major().first_release(),
        start_lsn: START,
        prev_record_lsn: Lsn::INVALID,
        readable_lsn: START,
        ancestor: None,
    }
}
