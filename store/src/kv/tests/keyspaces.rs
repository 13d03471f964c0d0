//! Spaces come and go, and what the catalog names is there after the next start.

use super::damage::copy_dir;
use super::*;

const OLD: SpaceId = SpaceId(1);
const GONE: SpaceId = SpaceId(2);
const NEW: SpaceId = SpaceId(3);

/// A directory with one space; `end` has another come and go.
fn after(end: impl FnOnce(&FjallBase)) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let base = fjall(dir.path());
    conformance::commit(&base, OLD, &[("key", Some("old"))], 1).expect("committed");
    end(&base);
    dir
}

/// A space that is made at the next start, or the one after, is there for good.
fn check_new_spaces(dir: &Path) {
    for starts in 0..2 {
        let copy = tempfile::tempdir().expect("a directory");
        copy_dir(dir, copy.path());
        (0..starts).for_each(|_| drop(fjall(copy.path())));
        conformance::commit(&fjall(copy.path()), NEW, &[("key", Some("new"))], 7).expect("committed");
        for _ in 0..2 {
            let base = fjall(copy.path());
            assert_eq!(base.state(NEW).expect("read").applied, 7);
            assert_eq!(base.get(NEW, b"key").expect("read").as_deref(), Some(&b"new"[..]));
            assert_eq!(base.get(OLD, b"key").expect("read").as_deref(), Some(&b"old"[..]));
        }
    }
}

#[test]
fn a_space_outlives_the_removal_of_the_one_before() {
    let dir = after(|base| {
        conformance::commit(base, GONE, &[], 1).expect("committed");
        base.drop_space(GONE).expect("dropped");
    });
    check_new_spaces(dir.path());
}

#[test]
fn a_space_outlives_a_snapshot_that_was_given_up_before_it_came() {
    let dir = after(|base| drop(base.install(GONE).expect("begun")));
    check_new_spaces(dir.path());
}

#[test]
fn a_space_outlives_what_a_crash_has_left_over_of_a_snapshot() {
    let crashed = tempfile::tempdir().expect("a directory");
    let dir = after(|_| ());
    let base = fjall(dir.path());
    let _install = base.install(GONE).expect("begun");
    copy_dir(dir.path(), crashed.path());
    check_new_spaces(crashed.path());
}

#[test]
fn without_the_names_of_its_keyspaces_the_base_refuses_and_keeps_them() {
    let dir = tempfile::tempdir().expect("a directory");
    conformance::commit(&fjall(dir.path()), OLD, &[("key", Some("old"))], 1).expect("committed");
    let (names, aside) = (dir.path().join("kv/keyspaces/0/current"), dir.path().join("aside"));
    std::fs::rename(&names, &aside).expect("moved");
    let open = || FjallBase::open(&DataDir::open(dir.path()).expect("free"), FjallConfig::default());
    let refused = open().err().expect("refused").to_string();
    assert!(refused.contains("keyspaces/0/current is damaged: it is missing"), "{refused}");
    std::fs::rename(&aside, &names).expect("moved");
    let value = open().expect("opened").get(OLD, b"key").expect("read");
    assert_eq!(value.as_deref(), Some(&b"old"[..]));
}
