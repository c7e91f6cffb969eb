//! The arguments of `ironpage scrub`, and those of `ironpage up` for the scrub in the background.

use ironpage_cluster::settings::scrub::Schedule;

#[derive(clap::Args)]
pub struct Request {
    /// Begin no pass, and only show the running or last one, and the damage that remains
    #[arg(long)]
    pub status: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(clap::Args)]
pub struct ScheduleArgs {
    /// Days between two passes of the scrub over layer files and WAL, or 0 for none; remembered for later starts [default: 7]
    #[arg(long, value_name = "DAYS")]
    pub scrub_days: Option<u16>,
    /// The same for the bucket, which each pass downloads [default: 30]
    #[arg(long, value_name = "DAYS")]
    pub bucket_scrub_days: Option<u16>,
    /// How fast such a pass reads; remembered for later starts [default: 16]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    pub scrub_mib_per_second: Option<u32>,
}

impl From<&ScheduleArgs> for Schedule {
    fn from(args: &ScheduleArgs) -> Self {
        Self { days: args.scrub_days, bucket_days: args.bucket_scrub_days, mib_per_second: args.scrub_mib_per_second }
    }
}
