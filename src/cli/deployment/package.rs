//! The Debian package that a description names.

use std::path::Path;
use std::process::Command;

use super::error::FolderError;

#[derive(Clone, Debug)]
pub(super) struct Package {
    /// The Debian version, such as `2.0.0~rc.1-2`.
    pub version: String,
    /// The Debian architecture, such as `amd64`.
    pub architecture: String,
}

impl Package {
    /// Reads the control fields of a package of quorumlog. Blocks.
    pub fn read(path: &Path) -> Result<Package, FolderError> {
        let invalid =
            |cause: &str| FolderError::Package(path.display().to_string(), cause.trim().into());
        let done = Command::new("dpkg-deb")
            .args([
                "--show",
                "--showformat=${Package} ${Version} ${Architecture}",
            ])
            .arg(path)
            .output()
            .map_err(|error| invalid(&format!("dpkg-deb: {error}")))?;
        if !done.status.success() {
            return Err(invalid(&String::from_utf8_lossy(&done.stderr)));
        }
        let text = String::from_utf8_lossy(&done.stdout);
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["quorumlog", version, architecture] => Ok(Package {
                version: version.into(),
                architecture: architecture.into(),
            }),
            _ => Err(invalid(&text)),
        }
    }
}

/// Returns the version that the program in a package reports. A Debian version has the form
/// `[EPOCH:]UPSTREAM[-REVISION]` (Debian Policy, section 5.6.12).
pub(super) fn program_version(debian: &str) -> String {
    let rest = debian.split_once(':').map_or(debian, |(_, rest)| rest);
    let upstream = rest.rsplit_once('-').map_or(rest, |(upstream, _)| upstream);
    upstream.replace('~', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_has_neither_the_epoch_nor_the_revision() {
        for (debian, program) in [
            ("1.3.0", "1.3.0"),
            ("1.3.0-2", "1.3.0"),
            ("2.0.0~dev", "2.0.0-dev"),
            ("1:2.0.0~rc.1-2~bpo12+1", "2.0.0-rc.1"),
        ] {
            assert_eq!(program_version(debian), program);
        }
    }
}
