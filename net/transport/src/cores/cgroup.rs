//! The CPU quota of this process under cgroup v1 or v2: the lowest quota of its group and that group's ancestors.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Thousandths of a CPU this process may use per period, if anything limits it. `root` is `/` outside of tests.
pub(super) fn quota_millicpus(root: &Path) -> Option<u64> {
    groups(root).iter().filter_map(|group| quota_v2(group).or_else(|| quota_v1(group))).min()
}

/// The files that count how often a CPU quota has paused this process.
#[derive(Debug)]
pub struct Throttling(Vec<PathBuf>);

impl Throttling {
    /// Finds the files. `root` is `/` outside of tests.
    pub fn find(root: &Path) -> Self {
        Self(groups(root).iter().map(|group| group.join("cpu.stat")).filter(|file| pauses(file).is_some()).collect())
    }

    /// A number that grows with each pause.
    pub fn pauses(&self) -> u64 {
        self.0.iter().filter_map(|file| pauses(file)).sum()
    }
}

fn pauses(file: &Path) -> Option<u64> {
    std::fs::read_to_string(file).ok()?.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse().ok())
}

/// The groups of this process, up to their mount points. Inside a container the path is often the host's and does not
/// exist; then the mount point is the container's own group.
fn groups(root: &Path) -> BTreeSet<PathBuf> {
    let mut groups = BTreeSet::new();
    for line in std::fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default().lines() {
        // Version 2 is hierarchy 0 without controllers.
        let (mounts, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            ["0", "", path] => (vec![""], path),
            [_, controllers, path] if controllers.split(',').any(|one| one == "cpu") => {
                (vec![controllers, "cpu"], path)
            }
            _ => continue,
        };
        for mount in mounts.into_iter().map(|name| root.join("sys/fs/cgroup").join(name)) {
            let group = mount.join(path.trim_start_matches('/'));
            groups.extend(group.ancestors().take_while(|group| group.starts_with(&mount)).map(Path::to_owned));
        }
    }
    groups
}

fn quota_v2(group: &Path) -> Option<u64> {
    let limit = std::fs::read_to_string(group.join("cpu.max")).ok()?;
    let (quota, period) = limit.trim().split_once(' ')?;
    millicpus(quota.parse().ok()?, period.parse().ok()?)
}

fn quota_v1(group: &Path) -> Option<u64> {
    let read = |file: &str| std::fs::read_to_string(group.join(file)).ok()?.trim().parse::<i64>().ok();
    // A quota of -1 means unlimited.
    let quota = u64::try_from(read("cpu.cfs_quota_us")?).ok()?;
    millicpus(quota, u64::try_from(read("cpu.cfs_period_us")?).ok()?)
}

fn millicpus(quota: u64, period: u64) -> Option<u64> {
    quota.saturating_mul(1000).checked_div(period)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// A temporary root directory with the given files, removed on drop.
    struct Root(PathBuf);

    impl Root {
        fn new(name: &str, files: &[(&str, &str)]) -> Self {
            let root = std::env::temp_dir().join(format!("bifro-cgroup-{name}-{}", std::process::id()));
            for (path, text) in files {
                let path = root.join(path);
                fs::create_dir_all(path.parent().expect("files are below the root")).expect("directory");
                fs::write(path, text).expect("file");
            }
            Self(root)
        }
    }

    impl Drop for Root {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    #[test]
    fn pauses_are_counted_in_the_own_group_and_above() {
        let root = Root::new(
            "pauses",
            &[
                ("proc/self/cgroup", "0::/pod/broker\n"),
                ("sys/fs/cgroup/cpu.stat", "usage_usec 9\n"),
                ("sys/fs/cgroup/pod/cpu.stat", "nr_periods 90\nnr_throttled 30\n"),
                ("sys/fs/cgroup/pod/broker/cpu.stat", "nr_periods 90\nnr_throttled 4\nthrottled_usec 7\n"),
            ],
        );
        assert_eq!(Throttling::find(&root.0).pauses(), 34);
    }

    #[test]
    fn version_2_takes_the_tightest_group_on_the_way_up() {
        let root = Root::new(
            "v2",
            &[
                ("proc/self/cgroup", "0::/system.slice/broker.service\n"),
                ("sys/fs/cgroup/system.slice/broker.service/cpu.max", "max 100000\n"),
                ("sys/fs/cgroup/system.slice/cpu.max", "250000 100000\n"),
            ],
        );
        assert_eq!(quota_millicpus(&root.0), Some(2500));
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_mount_point() {
        let root = Root::new(
            "container",
            &[("proc/self/cgroup", "0::/docker/0123\n"), ("sys/fs/cgroup/cpu.max", "50000 100000\n")],
        );
        assert_eq!(quota_millicpus(&root.0), Some(500));
    }

    #[test]
    fn version_1_reads_the_cpu_controller_and_minus_one_is_no_limit() {
        let membership = "5:memory:/a\n4:cpu,cpuacct:/a/b\n";
        let root = Root::new(
            "v1",
            &[
                ("proc/self/cgroup", membership),
                ("sys/fs/cgroup/cpu,cpuacct/a/b/cpu.cfs_quota_us", "-1\n"),
                ("sys/fs/cgroup/cpu,cpuacct/a/b/cpu.cfs_period_us", "100000\n"),
                ("sys/fs/cgroup/cpu,cpuacct/a/cpu.cfs_quota_us", "300000\n"),
                ("sys/fs/cgroup/cpu,cpuacct/a/cpu.cfs_period_us", "100000\n"),
            ],
        );
        assert_eq!(quota_millicpus(&root.0), Some(3000));
    }

    #[test]
    fn no_group_and_a_period_of_zero_are_no_limit() {
        let none = Root::new("none", &[("proc/self/cgroup", "0::/\n")]);
        assert_eq!(quota_millicpus(&none.0), None);
        let zero = Root::new("zero", &[("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/cpu.max", "100 0\n")]);
        assert_eq!(quota_millicpus(&zero.0), None);
    }
}
