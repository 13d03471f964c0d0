//! Every cut and every flipped bit is noticed, and a torn write is not taken for damage.

use super::*;
use bifro_protocols::records::Record;
use std::path::Path;

/// As release 0.3 writes it.
const RECORDED: &str = "{\"format\":1}\n[{\"key\":\"a\",\"version\":[5,7],\"value\":{\"n\":1},\"forget_at\":null}]\n\
    [{\"key\":\"b\",\"version\":[6,7],\"value\":null,\"forget_at\":\"1970-01-01T00:00:09.000Z\"}]\n";

struct Owner<T>(Journal, Vec<T>);

impl<T: Serialize + Send + Sync> Journaled for Owner<T> {
    fn journal(&self) -> Option<&Journal> {
        Some(&self.0)
    }

    fn write_all(&self, draft: &mut Draft<'_>) -> io::Result<()> {
        self.1.iter().try_for_each(|record| draft.add(record))
    }
}

fn open<T: DeserializeOwned>(path: &Path) -> Owner<T> {
    let mut records = Vec::new();
    Owner(Journal::open(path.to_owned(), |record| records.push(record)).unwrap(), records)
}

fn open_with(path: &Path, bytes: &[u8]) -> Owner<u32> {
    std::fs::write(path, bytes).unwrap();
    open(path)
}

fn add(owner: &mut Owner<u32>, number: u32) -> bool {
    owner.1.push(number);
    owner.0.save(owner, &[number], owner.1.len()).unwrap()
}

const SAVED: [u32; 3] = [111, 222, 333];

fn saved() -> (tempfile::TempDir, PathBuf, Vec<u8>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("numbers.jsonl");
    let mut owner = open(&path);
    assert!(SAVED.iter().all(|&number| add(&mut owner, number)));
    let whole = std::fs::read(&path).unwrap();
    (dir, path, whole)
}

fn flipped(whole: &[u8], bit: usize) -> Vec<u8> {
    let mut bytes = whole.to_vec();
    bytes[bit / 8] ^= 1 << (bit % 8);
    bytes
}

#[test]
fn format_1_gets_seals_and_keeps_its_json() {
    let (_dir, path, _) = saved();
    std::fs::write(&path, RECORDED).unwrap();
    let owner = open::<Record>(&path);
    owner.0.check(&owner).unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text.replace([' ', '\t'], ""), RECORDED.replacen('}', &format!(",\"bytes\":{}}}", text.len()), 1));
    let bits = "00011101010011001111010000110010".replace('0', " ").replace('1', "\t");
    assert_eq!(lines::line(&[1]), format!("[1]{bits}\n").into_bytes());

    std::fs::write(&path, RECORDED.replace("\"format\":1", "\"format\":2")).unwrap();
    assert!(Journal::open(path, drop::<Record>).unwrap_err().to_string().contains("start a newer one"));
}

#[test]
fn every_cut_and_every_flipped_bit_is_noticed_and_yields_no_wrong_record() {
    let (_dir, path, whole) = saved();
    for bit in 0..8 * whole.len() {
        let owner = open_with(&path, &flipped(&whole, bit));
        assert!(owner.damage().is_some() && owner.1.iter().all(|it| SAVED.contains(it)), "bit {bit}");
        assert!(owner.1.len() >= if whole[bit / 8] == b'\n' { 1 } else { 2 }, "bit {bit} costs other lines");
    }
    for length in 0..whole.len() {
        assert!(open_with(&path, &whole[..length]).damage().is_some(), "{length} bytes");
    }
    std::fs::remove_file(&path).unwrap();
    assert!(open::<u32>(&path).damage().unwrap().ends_with("numbers.jsonl is missing"));
}

#[test]
fn a_torn_write_and_lines_of_an_earlier_release_are_no_damage() {
    let ((_dir, path, whole), next) = (saved(), lines::line(&[444]));
    let holed = [&[0; 3], &next[3..]].concat();
    for before in [&whole[..], b"{\"format\":1}\n[111,222,333]\n"] {
        for tail in (0..=next.len()).map(|length| &next[..length]).chain([&holed[..], b"[444]\n[44"]) {
            let mut owner = open_with(&path, &[before, tail].concat());
            assert!(owner.1.starts_with(&SAVED) && add(&mut owner, 555), "{tail:?}");
            let again = open::<u32>(&path);
            assert_eq!((again.damage(), &again.1), (None, &owner.1));
        }
        assert_eq!(open_with(&path, &[before, b"[444]\n"].concat()).1.last(), Some(&444));
        assert!(open_with(&path, &[before, b"[4x4]\n"].concat()).damage().is_some());
    }
}

#[test]
fn a_damaged_file_stays_as_it_is_until_it_is_restored() {
    let (_dir, path, whole) = saved();
    let cut = &whole[..whole.len() - 5];
    let mut owner = open_with(&path, cut);
    assert!(!add(&mut owner, 333));
    owner.0.check(&owner).unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), cut);
    owner.0.restore(&owner).unwrap();
    assert_eq!(std::fs::read(disk::beside(&path, "damaged-1")).unwrap(), cut);
    assert_eq!((owner.damage(), std::fs::read(&path).unwrap()), (None, whole));
}

#[test]
fn damage_to_an_open_journal_is_repaired_from_memory() {
    let (_dir, path, whole) = saved();
    let mut owner = open::<u32>(&path);
    for (bit, repairs) in (0..8 * whole.len()).step_by(131).zip(1..) {
        std::fs::write(&path, flipped(&whole, bit)).unwrap();
        (0..3).for_each(|_| owner.0.check(&owner).unwrap());
        assert_eq!((&std::fs::read(&path).unwrap(), owner.0.repairs()), (&whole, repairs), "bit {bit}");
    }
    std::fs::remove_file(&path).unwrap();
    assert!(add(&mut owner, 444));
    assert_eq!(open::<u32>(&path).1, owner.1);
}

#[test]
fn records_are_saved_by_the_next_call_if_the_file_could_not_be_examined() {
    let (_dir, path, whole) = saved();
    let mut owner = open::<u32>(&path);
    // A link to itself gives an error that does not mean a loss.
    std::fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink(&path, &path).unwrap();
    owner.1.push(444);
    owner.0.save(&owner, &[444], owner.1.len()).unwrap_err();
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, whole).unwrap();
    assert!(owner.0.save(&owner, &[0_u32; 0], owner.1.len()).unwrap());
    assert_eq!(open::<u32>(&path).1, [111, 222, 333, 444]);
}
