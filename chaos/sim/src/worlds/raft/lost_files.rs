//! Deletes and damages the files of a node.

use std::path::Path;

use quorumlog_runtime::env::faulty::FaultyFiles;

use crate::host::process::DIR;
use crate::host::voter::Host;
use crate::plan::LostFile;

/// Applies the fault to a host's disk, if the file exists. The host keeps a copy of its disk from
/// before the fault, because the node was right to acknowledge what it had stored by then.
pub(super) fn inject(host: &mut Host, file: LostFile) {
    let disk = &host.disk;
    host.before_losses.push(disk.fork());
    let dir = Path::new(DIR).join("log");
    let names = disk.durable_names(&dir).into_iter();
    let names = names.filter(|name| name.ends_with(".seg"));
    let mut sealed: Vec<_> = names.map(|name| dir.join(name)).collect();
    let newest = sealed.pop();
    let pick = |number: usize| sealed.get(number % sealed.len().max(1)).cloned();
    let (path, fault): (_, fn(&FaultyFiles, &Path)) = match file {
        LostFile::Vote => (Some(Path::new(DIR).join("vote")), FaultyFiles::unlink),
        LostFile::Newest => (newest, FaultyFiles::unlink),
        LostFile::Deleted(number) => (pick(number), FaultyFiles::unlink),
        LostFile::Unreadable(number) => (pick(number), FaultyFiles::make_unreadable),
        LostFile::Emptied(number) => (pick(number), |disk, path| disk.put(path, Vec::new())),
    };
    if let Some(path) = path {
        fault(disk, &path);
    }
}
