//! The arguments of `ironpage failover` and `ironpage events`.

use super::time;

#[derive(clap::Args)]
pub struct Request {
    #[command(subcommand)]
    pub subcommand: Option<Command>,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(clap::Subcommand)]
pub enum Command {
    /// Let nothing fail over, for example during maintenance of the network
    Pause,
    /// End a pause
    Resume,
    /// Change the settings of failover
    Set {
        /// For how long a machine must be dead before its safekeeper is replaced
        #[arg(long, value_name = "DURATION|never", value_parser = parse_delay)]
        replace_after: Delay,
    },
}

/// In seconds. `None` is never.
#[derive(Clone, Copy)]
pub struct Delay(pub Option<u64>);

fn parse_delay(text: &str) -> Result<Delay, String> {
    (text != "never")
        .then(|| time::parse_ttl(text))
        .transpose()
        .map(Delay)
        .map_err(|_| "give a duration of a second or more, like 15m, or `never`".into())
}

#[derive(clap::Args)]
pub struct EventsRequest {
    /// Only the events from this time on, like '2 hours ago' or '2027-01-02 14:00'
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    pub since: Option<i64>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
