//! Raises the resource limits of this process and its children.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the soft limit of open files to the hard limit. Child processes inherit it.
pub fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // On failure the old limit stays, and a test that needs more files fails to connect.
    setrlimit(Resource::Nofile, limit).ok();
}
