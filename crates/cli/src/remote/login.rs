//! `ironpage login` and `logout`.

use crate::error::{Error, Result};
use crate::output;
use ironpage_control_api::Server;
use ironpage_control_client::https::Url;
use ironpage_control_client::login::{self, Login, variable};
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress;
use std::io::{BufRead, IsTerminal, Read, stdin};
use std::path::Path;

const KEY_BYTES_MAX: u64 = 8 << 10;

pub fn login(url: &str, authority: Option<&Path>) -> Result<()> {
    let url = Url::parse(url)?.to_string();
    let authority = login::choose_ca(&url, authority)?;
    let path = login::path()?;
    let login = Login::new(&url, variable("IRONPAGE_KEY").map_or_else(|| read_key(&url), Ok)?, authority);
    let server: Server = login.client()?.without_retries().get("/v1/server")?;
    login.save(&path)?;
    if variable("IRONPAGE_URL").is_some_and(|other| Url::parse(&other).is_ok_and(|other| other.to_string() != url)) {
        progress::line("warning: IRONPAGE_URL names another server, and overrides this login");
    }
    output::line(&format!(
        "logged in to {url} (Ironpage {}); the key is in {}\n\
         commands for projects, branches and endpoints now go there; `--dir DIR` still means a cluster on this machine",
        printable(&server.version),
        path.display()
    ))
}

pub fn logout() -> Result<()> {
    let path = login::path()?;
    if variable("IRONPAGE_URL").is_some() {
        progress::line("warning: IRONPAGE_URL is set, so commands still go to that server");
    }
    if !login::remove(&path)? {
        return output::line("you are not logged in");
    }
    output::line("logged out: the key is removed from this machine, and stays valid at the server")
}

fn read_key(url: &str) -> Result<String> {
    let key = if stdin().is_terminal() {
        rpassword::prompt_password(format!("Key for {url}: "))
    } else {
        let mut line = String::new();
        stdin().lock().take(KEY_BYTES_MAX).read_line(&mut line).map(|_| line)
    };
    Ok(key.map_err(|error| Error::Refused(format!("cannot read the key: {error}")))?.trim().to_string())
}
