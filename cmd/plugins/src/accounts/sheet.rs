//! Tables of users in CSV, as spreadsheets save them, and the checks of a user's fields.
//!
//! The header decides on the separator, and whatever stands above it is ignored. Every cell is text. No message quotes
//! a cell that may be a password.

use crate::auth::hash::PasswordHash;
use crate::auth::users::is_generated;
use bifro_api_types::Problem;
use bifro_api_types::users::UserRow;
use bifro_core::text::{self, NotText};
use csv::{ReaderBuilder, StringRecord};
use std::borrow::Cow;
use std::collections::HashMap;

/// Bytes of a user's name, and of a password.
const NAME_BYTES_MAX: usize = 1_024;
const PASSWORD_BYTES_MAX: usize = 1_024;
/// Roles of one user, and bytes of a role's name.
const ROLES_MAX: usize = 32;
const ROLE_BYTES_MAX: usize = 128;
/// The header must be among the first rows.
const TITLE_ROWS_MAX: usize = 100;
/// With one of these at its start, a spreadsheet runs a cell as a formula.
const FORMULA_STARTS: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Column {
    User,
    Password,
    PasswordHash,
    Roles,
    Disabled,
    Ignored,
}

impl Column {
    fn named(heading: &str) -> Option<Self> {
        Some(match &*heading.to_lowercase().replace(|c: char| c.is_whitespace() || "_-\"".contains(c), "") {
            "user" | "username" | "userid" => Self::User,
            "password" => Self::Password,
            "passwordhash" => Self::PasswordHash,
            "roles" | "role" => Self::Roles,
            "disabled" => Self::Disabled,
            "note" | "notes" | "comment" => Self::Ignored,
            _ => return None,
        })
    }
}

/// Checks the name of a user.
///
/// # Errors
/// What is wrong with it.
pub fn check_name(name: &str) -> Result<(), Problem> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) || name.trim() != name {
        let detail = format!("a name has 1 to {NAME_BYTES_MAX} bytes, no control character, and no blank at its ends");
        return Err(Problem::invalid("user", detail));
    }
    if name.contains('/') {
        return Err(Problem::invalid("user", "a name has no '/': give the tenant separately"));
    }
    Ok(())
}

const fn separates_roles(c: char) -> bool {
    c.is_whitespace() || matches!(c, ',' | ';' | '|')
}

/// Whether the name of a role may not contain this character.
pub fn is_forbidden_in_role(c: char) -> bool {
    c.is_control() || separates_roles(c)
}

/// Checks the name of a role.
pub fn check_role(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > ROLE_BYTES_MAX || name.contains(is_forbidden_in_role) {
        return Err(format!("a role's name has 1 to {ROLE_BYTES_MAX} bytes, without blanks, ',', ';' and '|'"));
    }
    Ok(())
}

/// Checks all fields of a user.
pub fn check(row: &UserRow) -> Result<(), Problem> {
    check_name(&row.user)?;
    match (&row.password, &row.password_hash) {
        (Some(_), Some(_)) => return Err(Problem::invalid("password", "give a password or its hash, not both")),
        (Some(password), _) if password.is_empty() || password.len() > PASSWORD_BYTES_MAX => {
            return Err(Problem::invalid("password", format!("allowed are 1 to {PASSWORD_BYTES_MAX} bytes")));
        }
        (_, Some(hash)) if !is_generated(hash) => {
            PasswordHash::parse_shared(hash).map_err(|problem| Problem::invalid("password_hash", problem))?;
        }
        _ => {}
    }
    let roles = row.roles.as_deref().unwrap_or_default();
    if roles.len() > ROLES_MAX {
        return Err(Problem::invalid("roles", format!("a user has at most {ROLES_MAX} roles")));
    }
    roles.iter().try_for_each(|role| check_role(role)).map_err(|problem| Problem::invalid("roles", problem))
}

/// Reads the users of a table, each with its line.
///
/// # Errors
/// The first line that is wrong or ambiguous, and why.
pub fn read(bytes: Vec<u8>) -> Result<Vec<UserRow>, NotText> {
    let text = text::decode(bytes)?;
    let headers = b",;\t|".iter().filter_map(|&separator| {
        let is_header = |(_, row): &(_, StringRecord)| row.iter().any(|cell| Column::named(cell) == Some(Column::User));
        let (line, header) = rows(&text, separator).take(TITLE_ROWS_MAX).find(is_header)?;
        Some((line, header, separator))
    });
    let Some((header_line, header, separator)) = headers.min_by_key(|(line, header, _)| (*line, !header.len())) else {
        let problem = "there is no header: begin with a row such as `user,password,roles,disabled`".to_owned();
        return Err(NotText { line: 1, problem });
    };
    let columns = columns_of(&header).map_err(|problem| NotText { line: header_line, problem })?;
    let is_padded = header.iter().any(|heading| heading.trim() != heading);
    let mut users = Vec::new();
    for (line, row) in rows(&text, separator).filter(|(line, row)| *line > header_line && *row != header) {
        let user =
            read_row(&columns, &row, is_padded, separator.into()).map_err(|problem| NotText { line, problem })?;
        users.push(UserRow { line: Some(line as u64), ..user });
    }
    let mut lines = HashMap::with_capacity(users.len());
    for (user, line) in users.iter().map(|row| (&row.user, row.line.unwrap_or(0) as usize)) {
        if let Some(first) = lines.insert(user, line) {
            return Err(NotText { line, problem: format!("{user:?} is in line {first} too: keep one of the rows") });
        }
    }
    Ok(users)
}

/// The rows that are not empty, with their lines.
fn rows(text: &str, separator: u8) -> impl Iterator<Item = (usize, StringRecord)> {
    let reader =
        ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(text.as_bytes());
    // Only bytes that are not UTF-8 could make a row fail.
    let rows = reader.into_records().flatten().filter(|row| row.iter().any(|cell| !cell.trim().is_empty()));
    rows.map(|row| {
        // The reader's position is before the empty lines that it has skipped.
        let (line, byte) = row.position().map_or((1, 0), |at| (at.line() as usize, at.byte() as usize));
        (line + text.as_bytes()[byte..].iter().take_while(|&&byte| byte == b'\n').count(), row)
    })
}

/// `None` for a column without a heading.
fn columns_of(header: &StringRecord) -> Result<Vec<Option<Column>>, String> {
    let mut columns = Vec::new();
    for (heading, number) in header.iter().zip(1..) {
        let column = Column::named(heading);
        if column.is_none() && !heading.trim().is_empty() {
            return Err(format!(
                "column {number} is unknown: remove it, or call it user, password, password_hash, roles, disabled or note"
            ));
        }
        if column.is_some_and(|column| column != Column::Ignored) && columns.contains(&column) {
            return Err(format!("column {number} repeats an earlier one: remove one of them"));
        }
        columns.push(column);
    }
    Ok(columns)
}

fn read_row(
    columns: &[Option<Column>],
    row: &StringRecord,
    is_padded: bool,
    separator: char,
) -> Result<UserRow, String> {
    let mut user = UserRow::default();
    if columns.iter().skip(row.len()).any(Option::is_some) {
        return Err(format!("the row has {} cells, and the header has more: is it cut off, or no user?", row.len()));
    }
    for (at, cell) in row.iter().enumerate() {
        let text = cell.trim();
        let filled = || Some(text.to_owned()).filter(|text| !text.is_empty());
        match columns.get(at).copied().flatten() {
            None if text.is_empty() => {}
            None => return Err(format!("cell {} has no heading: put a cell with a separator in quotes", at + 1)),
            // A quote that is not closed swallows the rows after it. A note may have lines that look like no row.
            Some(column)
                if text
                    .split_once('\n')
                    .is_some_and(|(_, rest)| column != Column::Ignored || rest.contains(separator)) =>
            {
                return Err(format!(
                    "cell {} goes on in the next line: close its quote, or remove the line break",
                    at + 1
                ));
            }
            Some(Column::Ignored) => {}
            _ if is_padded && text.starts_with('"') && !cell.starts_with('"') => {
                return Err(format!("cell {} has a blank before its quote: remove the blank", at + 1));
            }
            Some(Column::Password) if !is_padded && !text.is_empty() && text != cell => {
                return Err("the password has a blank at one end: remove it".to_owned());
            }
            Some(Column::Password) => {
                user.password = Some(read_text(text, "password")?.to_owned()).filter(|text| !text.is_empty())
            }
            Some(Column::PasswordHash) => user.password_hash = filled(),
            Some(Column::User) => user.user = unescape(read_text(text, "name")?).to_owned(),
            Some(Column::Roles) => {
                let roles = unescape(text).split(separates_roles).filter(|role| !role.is_empty());
                user.roles = Some(roles.map(str::to_owned).collect());
            }
            Some(Column::Disabled) if text.is_empty() => {}
            Some(Column::Disabled) => {
                user.disabled = Some(match &*text.to_lowercase() {
                    "true" | "yes" | "1" => true,
                    "false" | "no" | "0" => false,
                    _ => return Err("disabled: write yes or no".to_owned()),
                });
            }
        }
    }
    check(&user).map_err(|problem| format!("{}: {}", problem.field.unwrap_or_default(), problem.detail))?;
    Ok(user)
}

/// Whether a cell looks like a long number that a spreadsheet has rounded.
fn is_rounded(cell: &str) -> bool {
    let is_number =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || b".,".contains(&byte));
    cell.split_once("E+").is_some_and(|(digits, exponent)| is_number(digits) && is_number(exponent))
}

fn read_text<'a>(cell: &'a str, what: &str) -> Result<&'a str, String> {
    if is_rounded(cell) {
        return Err(format!("a spreadsheet has rounded the {what}: format the column as text, and enter it again"));
    }
    // Exports write `="007"` to keep the zeros.
    Ok(cell.strip_prefix("=\"").and_then(|rest| rest.strip_suffix('"')).unwrap_or(cell))
}

fn needs_escape(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    text.starts_with(FORMULA_STARTS) || is_rounded(text)
}

/// The reverse of what [`row`] does to a cell.
fn unescape(cell: &str) -> &str {
    cell.strip_prefix('\'').filter(|text| needs_escape(text)).unwrap_or(cell)
}

/// One row of CSV. A cell that a spreadsheet would run as a formula, or take for a rounded number, gets an apostrophe
/// before it.
pub fn row<T: AsRef<str>>(cells: &[T]) -> String {
    let escaped = cells.iter().map(AsRef::as_ref).map(|text| match needs_escape(text) {
        true => Cow::Owned(format!("'{text}").into_bytes()),
        false => Cow::Borrowed(text.as_bytes()),
    });
    let mut writer = csv::WriterBuilder::new().buffer_capacity(256).from_writer(Vec::new());
    writer.write_record(escaped).expect("memory can be written");
    String::from_utf8(writer.into_inner().expect("memory can be written")).expect("it was made from strings")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(text: &str) -> Result<Vec<UserRow>, String> {
        let rows = read(text.into()).map_err(|error| error.to_string())?;
        Ok(rows.into_iter().map(|row| UserRow { line: None, ..row }).collect())
    }

    #[test]
    fn what_spreadsheets_save_reads_like_a_clean_file() {
        let clean = users("user,password,roles,disabled\n007,\"a,b\",meter admin,no\nZoë,pw,,yes\n").expect("clean");
        let roles = Some(vec!["meter".to_owned(), "admin".to_owned()]);
        let first = UserRow {
            user: "007".into(),
            password: Some("a,b".into()),
            roles,
            disabled: Some(false),
            ..UserRow::default()
        };
        assert_eq!((&clean[0], clean[1].disabled), (&first, Some(true)));
        for saved in [
            "\u{feff}user;password;roles;disabled\r\n007;a,b;meter,admin;FALSE\r\nZoë;pw;;TRUE",
            "sep=;\nDevices, March;;;\n;;;\nUser Name;Password;Roles;Disabled;\n=\"007\";a,b;meter admin;0;\n;;;\n\nZoë;pw;;1;\n",
            "\tDisabled\tuser\tnote\tpassword\troles\n\t0\t007\tx\ta,b\tmeter|admin\n\tyes\tZoë \t\tpw\t\n",
            "user ; password ; roles ; disabled\n007 ; a,b ; meter admin ; no\nZoë ; pw ; ; yes\n",
        ] {
            assert_eq!(users(saved).as_ref(), Ok(&clean), "{saved:?}");
        }
    }

    #[test]
    fn an_empty_cell_neither_enables_nor_disables() {
        let rows = users("user,disabled\na,\nb, \nc,\"\"\nd,no\n").expect("a table");
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.disabled)), [None, None, None, Some(false)]);
    }

    #[test]
    fn a_doubtful_file_is_refused_with_its_line_and_without_its_passwords() {
        for (text, expected) in [
            ("alice,hunter2\n", "line 1: there is no header"),
            ("user,hunter2\n", "line 1: column 2 is unknown"),
            ("user,password\n\na,hunter2\n\n\na,x\n", "line 6: \"a\" is in line 3 too"),
            ("user,password\na,hunter2,3\n", "line 2: cell 3 has no heading"),
            ("user,password\na,\"hunter2\nb,x\n", "line 2: cell 2 goes on in the next line"),
            ("user,note\na,\"5 inch\nb,x\n", "line 2: cell 2 goes on in the next line"),
            ("user,roles\na,\"meter\nb\n", "line 2: cell 2 goes on in the next line"),
            ("user,password\na,1.23457E+11\n", "line 2: a spreadsheet has rounded the password"),
            ("user,password\na,hunter2 \n", "line 2: the password has"),
            ("user,password\nTotal\n", "line 2: the row has 1 cells"),
            ("user,password\n,hunter2\n", "line 2: user: a name has 1 to"),
            ("user,password\n3.56938E+14,x\n", "line 2: a spreadsheet has rounded"),
            ("user,password_hash\na,hunter2\n", "line 2: password_hash: not a password hash"),
            ("user,disabled\na,hunter2\n", "line 2: disabled: write yes or no"),
        ] {
            let problem = users(text).expect_err(text);
            assert!(problem.starts_with(expected) && !problem.contains("hunter2"), "{problem}");
        }
    }

    #[test]
    fn names_stay_text_and_come_back_as_they_were() {
        let names = ["=1+1", "'=x", "'a", "@SUM(A1)", "a,\"b\";c", "-1", "=\"007\"", "1E+5"];
        let table = names.iter().fold(row(&["user", "roles"]), |table, name| table + &row(&[name, "-r"]));
        assert!(table.lines().all(|line| !line.trim_start_matches('"').starts_with(FORMULA_STARTS)), "{table}");
        let read = users(&table).expect("its own table");
        assert_eq!(read.iter().map(|row| &*row.user).collect::<Vec<_>>(), names);
        assert_eq!(read[0].roles, Some(vec!["-r".to_owned()]));
    }
}
