//! The configuration of the old broker, and other properties files of RocketMQ.

use std::io::ErrorKind;
use std::path::Path;

use quorumlog_client::rocketmq::BrokerConf;
use quorumlog_config::raw_properties;

use super::files::read_small;
use crate::import::error::ImportError;

/// Reads a `broker.conf`. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the file cannot be read, or has an invalid escape sequence.
pub fn load_conf(path: &Path) -> Result<BrokerConf, ImportError> {
    let found = load_if_present(path)?;
    found.ok_or_else(|| ImportError::read(path)(ErrorKind::NotFound.into()))
}

pub(super) fn load_if_present(path: &Path) -> Result<Option<BrokerConf>, ImportError> {
    let parse = |bytes: Vec<u8>| raw_properties(&String::from_utf8_lossy(&bytes));
    let parsed = read_small(path)?.map(parse).transpose();
    let keys = parsed.map_err(|line| ImportError::Damaged {
        path: path.to_path_buf(),
        place: format!("line {line}"),
        what: "an escape sequence is invalid".to_string(),
    })?;
    Ok(keys.map(BrokerConf))
}
