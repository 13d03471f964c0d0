//! Real files in a directory of their own.

use super::*;
use std::os::unix::fs::symlink;

struct Scratch(PathBuf);

impl Scratch {
    fn new(test: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("bifro files {test} ü{}", std::process::id()));
        fs::create_dir_all(&dir).expect("the temporary directory is writable");
        Self(dir)
    }

    fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, content).expect("the directory is writable");
        path
    }

    fn told(&self, name: &str) -> String {
        let told = read_text(&self.0.join(name), 10).expect_err(name).to_string();
        told.replace(&*self.0.to_string_lossy(), "DIR")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn a_file_is_read_whatever_its_name_and_form() {
    let dir = Scratch::new("forms");
    let text = dir.file("Benützer und пароли.txt", "\u{feff}a\r\nb".as_bytes());
    assert_eq!(read_text(&text, 7).as_deref(), Ok("a\nb"));
    assert_eq!(read_pem(&text, 7).as_deref(), Ok(&b"a\nb"[..]));
    assert_eq!(read_secret(&dir.file("secret", b"s\r\n"), 7).as_deref(), Ok(&b"s"[..]));
    assert_eq!(read_bytes(&text, 7).map(|bytes| bytes.len()), Ok(7));
    assert!(
        read_bytes(&text, 6)
            .expect_err("too large")
            .to_string()
            .ends_with("larger than 6 bytes; check that it is the right file")
    );
}

#[test]
fn what_cannot_be_read_is_told_with_its_reason() {
    let dir = Scratch::new("reasons");
    dir.file("latin", b"a\n\xFC");
    fs::create_dir(dir.0.join("sub")).expect("the directory is writable");
    symlink("gone", dir.0.join("link")).expect("the directory is writable");
    assert_eq!(dir.told("none"), "DIR/none: cannot be read: there is no such file in DIR");
    assert_eq!(dir.told("no/such/file"), "DIR/no/such/file: cannot be read: there is no directory DIR/no");
    assert_eq!(dir.told("link"), "DIR/link: cannot be read: it is a link to gone, which does not exist");
    assert_eq!(dir.told("sub"), "DIR/sub: cannot be read: it is a directory, and a file is needed");
    assert!(dir.told("latin").starts_with("DIR/latin:2: the byte 0xFC is not UTF-8"));
}

/// Root may read everything, so the refusal is not provoked here: the words are made from what the file is.
#[test]
fn a_refusal_names_the_user_the_owner_and_the_mode() {
    let dir = Scratch::new("owner");
    let path = dir.file("key", b"");
    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("the file is ours");
    let (me, told) = (user::name(user::effective()), reason(&path, &ErrorKind::PermissionDenied.into()));
    assert_eq!(
        told,
        format!("the process runs as {me}, who may not read it: {} belongs to {me} and has mode 0600", path.display())
    );
    assert_eq!(user::name(u32::MAX - 7), "uid 4294967288");
}

#[test]
fn a_path_leads_where_a_shell_would_go_unless_something_is_called_so() {
    let dir = Scratch::new("home");
    let home = user::own_home().expect("whoever runs tests has a home");
    for path in ["~/no/such", "$HOME/no/such", "${HOME}/no/such"] {
        assert_eq!(resolve(&dir.0, Path::new(path)), home.join("no/such"));
    }
    assert_eq!(resolve(&dir.0, Path::new("~root/x")), user::home_of("root").expect("root is a user").join("x"));
    for path in ["no/such", "/~/x", "a/~/x", "~no such user/x", "", "$HOMER/x"] {
        assert_eq!(resolve(&dir.0, Path::new(path)), dir.0.join(path));
    }
    fs::create_dir_all(dir.0.join("~/data")).expect("the directory is writable");
    assert_eq!(resolve(&dir.0, Path::new("~/data")), dir.0.join("~/data"), "what earlier versions made");
    assert_eq!(resolve(&dir.0, Path::new("~/other")), home.join("other"));
}
