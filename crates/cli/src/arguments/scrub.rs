//! The arguments of `ironpage scrub`.

#[derive(clap::Args)]
pub struct Request {
    /// Begin no pass, and only show the running or last one, and the damage that remains
    #[arg(long)]
    pub status: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
