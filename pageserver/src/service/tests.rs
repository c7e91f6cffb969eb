//! A service on a simulated network, for the tests of this module.

use super::*;
use crate::branches::tests::{import_with, open, simulate};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::connect;
use ironpage_io::cores::CoreId;
use ironpage_io::driver::simulator::{Disk, Faults};
use ironpage_io::metrics::snapshot_of_all;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::basebackup::Item;
use ironpage_layout::wire::pages::{GetPages, Pages};
use ironpage_layout::{BlockNumber, Fork, RelTag, Term};
use std::net::SocketAddr;
use zerocopy::FromZeros;

/// Serves a tenant with a single branch `main`, which is imported from `items` and the items that every import has.
pub async fn serve(items: &[Item<'_>]) -> (Service, Address) {
    let branches = open().await.unwrap();
    import_with(&branches, items).await;
    let service = Service::new(NodeId(1), branches);
    let listener = Listener::bind_tcp(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = listener.name().parse().unwrap();
    let serving = service.clone();
    drop(ironpage_io::spawn(async move { serving.serve(listener).await }));
    (service, address)
}

/// The hello of a client that wants something of that branch.
pub fn hello(role: Role) -> Hello {
    let request = crate::branches::tests::main_request();
    Hello { role, tenant: request.tenant, timeline: request.timeline, system_id: 0, postgres_version: 0, token: Vec::new() }
}

/// So they are not delayed if another tenant saturates any other core, even the first.
#[test]
fn the_reads_of_a_small_tenant_need_no_core_but_its_own() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        cores::start(3).await.unwrap();
        let (rel, fork, page) = (RelTag { tablespace: 1663, database: 5, relation: 16384 }, Fork::Main, [7; PAGE_SIZE]);
        let items = [
            Item::Database { tablespace: 1663, database: 5, version: b"15\n" },
            Item::RelSize { rel, fork, blocks: 1 },
            Item::RelPages { rel, fork, block: BlockNumber(0), pages: &page },
        ];
        let (_service, address) = serve(&items).await;
        let (mut reader, writer, _) = connect(&address, &hello(Role::PageReader)).await.unwrap();
        let mut read = async || {
            let mut request = GetPages::new_zeroed();
            (request.tablespace, request.database, request.relation, request.count) =
                (1663.into(), 5.into(), 16384.into(), 1.into());
            writer.send(Kind::GetPages, 1, Term(0), |out| request.encode(out)).await.unwrap();
            assert!(Pages::decode_with(reader.expect(&[Kind::Pages], "Pages").await.unwrap().payload).unwrap().2 == page);
        };
        read().await;
        let before = snapshot_of_all().await;
        for _ in 0..100 {
            read().await;
        }
        let after = snapshot_of_all().await;
        let messages = [0, 1, 2].map(|core| after.cores[core].messages - before.cores[core].messages);
        assert_eq!(messages, [2, 1, 1], "these ask for the numbers, and answer");
        assert_eq!(cores::call(CoreId::of(1), async || status::Counters::of_this_core().pages_served.get()).await, 101);
    });
}
