//! Metrics of the whole process: its version, its certificates, and its use of the machine.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Mutex, MutexGuard};

use super::declare::{Metric, Rows, metric};
use crate::util::lock::Lock as _;
use crate::util::system;

/// Linux reports times in hundredths of a second (`USER_HZ`), whatever the rate of its timer.
const TICKS_PER_SECOND: f64 = 100.0;

/// Listing more open files than this would delay clients at each scrape.
const MAX_LISTED_FILES: f64 = 16_384.0;

static CERTIFICATE_EXPIRIES: Mutex<BTreeMap<&'static str, i64>> = Mutex::new(BTreeMap::new());

/// Notes when the certificate that is now in use for `setting` expires, in seconds since 1970.
pub(crate) fn set_certificate_expiry(setting: &'static str, seconds: i64) {
    lock_expiries().insert(setting, seconds);
}

fn lock_expiries() -> MutexGuard<'static, BTreeMap<&'static str, i64>> {
    CERTIFICATE_EXPIRIES.locked()
}

/// A value that the system does not tell has no row. Most need the `/proc` of Linux.
pub(super) fn read() -> Vec<Metric<f64>> {
    let [stat, status, system] = ["/proc/self/stat", "/proc/self/status", "/proc/stat"]
        .map(|path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned());
    let seconds = |field| Some(stat_field(&stat, field)? / TICKS_PER_SECOND);
    let bytes = |key| Some(number_after(&status, key)? * 1024.0);
    let sum = |a: Option<f64>, b: Option<f64>| Some(a? + b?);
    let row = |value: Option<f64>| -> Rows<f64> { value.into_iter().map(|v| ("", v)).collect() };
    vec![
        metric! {
            /// Always 1. The label contains the Flotilla version.
            "flotilla_build_info" by version => vec![(env!("CARGO_PKG_VERSION"), 1.0)]
        },
        metric! {
            /// The earliest expiry in each certificate chain that the node uses, as a Unix
            /// timestamp: `listen.tls.certificate`, `cluster.tls.certificate`.
            "flotilla_certificate_expiry_timestamp_seconds" by setting
                => lock_expiries().iter().map(|(setting, at)| (*setting, *at as f64)).collect()
        },
        metric! {
            /// User and system CPU time used by the process.
            "process_cpu_seconds_total" => row(sum(seconds(14), seconds(15)))
        },
        metric! {
            /// Start time of the process, as a Unix timestamp.
            "process_start_time_seconds" => row(sum(number_after(&system, "btime"), seconds(22)))
        },
        metric! {
            /// Resident memory size of the process.
            "process_resident_memory_bytes" => row(bytes("VmRSS:"))
        },
        metric! {
            /// Virtual memory size of the process.
            "process_virtual_memory_bytes" => row(bytes("VmSize:"))
        },
        metric! {
            /// Number of threads in the process.
            "process_threads" => row(number_after(&status, "Threads:"))
        },
        metric! {
            /// Open file descriptors, including network sockets. Counting them is slow before Linux
            /// 6.2, so on those kernels the metric disappears once more than 16,384 have been open.
            "process_open_fds" => row(open_files(&status))
        },
        metric! {
            /// The maximum number of open file descriptors.
            "process_max_fds" => row(system::open_file_limit().map(|max| max as f64))
        },
    ]
}

/// A field of `/proc/self/stat`, by its number in proc_pid_stat(5).
fn stat_field(stat: &str, number: usize) -> Option<f64> {
    // Field 2 is the name of the program in parentheses. It may contain spaces and parentheses.
    let (_, from_third) = stat.rsplit_once(')')?;
    from_third.split_whitespace().nth(number - 3)?.parse().ok()
}

/// The number in the line that begins with `key`.
fn number_after(text: &str, key: &str) -> Option<f64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// `None` if the system does not tell it, or only slowly.
pub(crate) fn open_file_count() -> Option<u64> {
    let status = fs::read("/proc/self/status").ok()?;
    open_files(&String::from_utf8_lossy(&status)).map(|count| count as u64)
}

fn open_files(status: &str) -> Option<f64> {
    // Since Linux 6.2, the size of this directory is its number of entries.
    match fs::metadata("/proc/self/fd").ok()?.len() {
        0 if number_after(status, "FDSize:")? > MAX_LISTED_FILES => None,
        0 => Some(fs::read_dir("/proc/self/fd").ok()?.count() as f64),
        count => Some(count as f64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_the_program_does_not_shift_the_fields() {
        let stat = "7 (a) 1 (b) S 1 7 7 0 -1 4194304 90 0 0 0 250 50 0 0 20 0 3 0 1234 5 6";
        let fields = [14, 15, 22, 99].map(|number| stat_field(stat, number));
        assert_eq!(fields, [Some(250.0), Some(50.0), Some(1234.0), None]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn linux_tells_the_values_of_the_process() {
        for metric in read().iter().filter(|metric| metric.name.starts_with("process_")) {
            assert_eq!(metric.rows.len(), 1, "{}", metric.name);
        }
    }
}
