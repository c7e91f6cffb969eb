//! `ironpage prices` and `ironpage statement`.

use super::text::warn;
use crate::arguments::usage::{PricesCommand, PricesRequest, StatementRequest};
use crate::error::{Error, Result};
use crate::output::text::table;
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_control_api::{NewPriceList, PriceList, PriceLists, Statement, StatementLine};
use ironpage_control_client::{Method, member};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::escape::printable;
use std::io::Read;
use std::path::Path;

const FILE_BYTES_MAX: usize = 16 << 10;

pub fn run(target: &Target, request: &PricesRequest) -> Result<()> {
    let PriceLists { price_lists } = match &request.subcommand {
        None => target.client.get("/v1/prices")?,
        Some(PricesCommand::Set { file, backdate }) => {
            target.client.send(Method::PUT, "/v1/prices", &NewPriceList { toml: read(file)?, backdate: Some(*backdate) })?
        }
    };
    let head = ["FROM", "CURRENCY", "COMPUTE HOUR", "DATA GIB-MONTH", "HISTORY GIB-MONTH", "WAL GIB"];
    let row = |it: &PriceList| {
        [&it.from, &it.currency, &it.compute_hour, &it.data_gib_month, &it.history_gib_month, &it.wal_gib].map(String::clone)
    };
    output::answer(Format::of(request.json), &price_lists, || match price_lists.is_empty() {
        true => "There is no price list yet. An administrator can run `ironpage prices set FILE`.".into(),
        false => table(head, price_lists.iter().map(row)),
    })
}

fn read(file: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(file).and_then(|it| it.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)).at("read", file)?;
    let refuse = |why: &str| Error::Refused(format!("{} is no price list: {why}", file.display()));
    if bytes.len() > FILE_BYTES_MAX {
        return Err(refuse("it is larger than 16 KiB"));
    }
    String::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or_else(|| refuse("save it as text in UTF-8"))
}

pub fn statement(target: &Target, request: &StatementRequest) -> Result<()> {
    let month = request.month.clone().unwrap_or_else(|| jiff::Timestamp::now().strftime("%Y-%m").to_string());
    // A project stands for its organisation here.
    let organisation_id = match (&target.named, &request.owner.organisation) {
        (Some(_), None) => target.scope(None)?.project.organisation_id,
        (_, given) => target.organisation(given.as_deref())?.id,
    };
    let path = member(&format!("/v1/organisations/{organisation_id}/statements"), &month)?;
    if request.csv {
        return output::print(&target.client.get_text(&format!("{path}?format=csv"))?);
    }
    let statement: Statement = target.client.get(&path)?;
    warn(&statement.warnings);
    output::answer(Format::of(request.json), &statement, || {
        let Statement { organisation, month, total, prices, .. } = &statement;
        let row =
            |it: &StatementLine| [&it.project, &it.branch, &it.item, &it.quantity, &it.price, &it.amount].map(String::clone);
        let lines = table(["PROJECT", "BRANCH", "ITEM", "QUANTITY", "PRICE", "AMOUNT"], statement.lines.iter().map(row));
        let so_far = if statement.is_final { "" } else { " so far" };
        format!("{lines}\n{}", printable(&format!("Total of '{organisation}' for {month}{so_far}: {total} {}", prices.currency)))
    })
}
