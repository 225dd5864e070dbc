//! The options of `dqlitepy serve` for SQL over HTTP.

use std::path::PathBuf;

use clap::Args;
use dqlitepy_base::failure::{Failure, Result};

#[derive(Args, Debug)]
pub struct SqlOptions {
    /// Serve SQL by HTTP to libSQL's clients, with the tokens of `dqlitepy token`: a port, which listens on loopback only, or an address
    #[arg(long, value_name = "ADDRESS", env = "DQLITEPY_SQL")]
    pub sql: Option<String>,
    /// Serve --sql by HTTPS with this certificate and its chain; a changed file is read again
    #[arg(long, value_name = "FILE", env = "DQLITEPY_SQL_CERT")]
    pub sql_cert: Option<PathBuf>,
    /// The key of --sql-cert
    #[arg(long, value_name = "FILE", env = "DQLITEPY_SQL_KEY")]
    pub sql_key: Option<PathBuf>,
    /// Allow --sql without HTTPS beyond loopback; the network then sees tokens and data
    #[arg(long, env = "DQLITEPY_SQL_PLAIN", value_parser = clap::builder::BoolishValueParser::new())]
    pub sql_plain: bool,
}

impl SqlOptions {
    /// Refuses options that would have no effect.
    pub fn check(&self) -> Result<()> {
        let problem = match (self.sql_cert.is_some(), self.sql_key.is_some(), self.sql_plain) {
            (false, false, false) => return Ok(()),
            _ if self.sql.is_none() => "--sql-cert, --sql-key and --sql-plain need --sql ADDRESS",
            (true, false, _) | (false, true, _) => "--sql-cert and --sql-key need each other",
            (true, true, true) => "--sql-plain contradicts --sql-cert. What to do: leave one of them out",
            _ => return Ok(()),
        };
        Err(Failure::new(problem))
    }
}
