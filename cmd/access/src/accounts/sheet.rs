//! Tables of users in CSV, as spreadsheets save them, or in EMQX's JSON, and the checks of a user's fields.
//!
//! The header decides on the separator, and whatever stands above it is ignored. Every cell is text. No message quotes
//! a cell that may be a password.

mod fields;
mod json;

pub use self::fields::{Options, SUPERUSER_ROLE, Sheet};

use self::fields::{Column, Fields};
use crate::auth::hash::PasswordHash;
use crate::auth::users::{PASSWORD_BYTES_MAX, is_generated};
use bifro_api_types::Problem;
use bifro_api_types::users::UserRow;
use bifro_core::text::{self, NotText};
use csv::{ReaderBuilder, StringRecord};
use std::borrow::Cow;

/// Bytes of a user's name.
const NAME_BYTES_MAX: usize = 1_024;
/// Roles of one user, and bytes of a role's name.
const ROLES_MAX: usize = 32;
const ROLE_BYTES_MAX: usize = 128;
/// The header must be among the first rows.
const TITLE_ROWS_MAX: usize = 100;
/// With one of these at its start, a spreadsheet runs a cell as a formula.
const FORMULA_STARTS: [char; 10] = ['=', '+', '-', '@', '＝', '＋', '－', '＠', '\t', '\r'];

/// Checks the name of a user.
///
/// # Errors
/// What is wrong with it.
pub fn check_name(name: &str) -> Result<(), Problem> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) || name.trim() != name {
        let detail = format!("a name has 1 to {NAME_BYTES_MAX} bytes, no control character, and no blank at its ends");
        return Err(Problem::invalid("user", detail));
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
pub fn read(bytes: Vec<u8>, options: Options<'_>) -> Result<Sheet, NotText> {
    let (text, mut sheet) = (text::decode(bytes)?, Sheet::default());
    let mut add = |line, fields: Fields| sheet.add(line, fields, options);
    if json::is_json(&text) {
        json::read(&text, &mut add)?;
    } else {
        sheet.left_out = read_csv(&text, &mut add)?;
    }
    sheet.check_unique()?;
    Ok(sheet)
}

/// Takes the fields of the user in a line.
type AddUser<'a> = dyn FnMut(usize, Fields) -> Result<(), String> + 'a;

/// Returns the numbers of the columns that it has left out.
fn read_csv(text: &str, add: &mut AddUser<'_>) -> Result<Vec<usize>, NotText> {
    let headers = b",;\t|".iter().filter_map(|&separator| {
        let is_header = |(_, row): &(_, StringRecord)| row.iter().any(|cell| Column::named(cell) == Some(Column::User));
        let (line, header) = rows(text, separator).take(TITLE_ROWS_MAX).find(is_header)?;
        Some((line, header, separator))
    });
    let Some((header_line, header, separator)) = headers.min_by_key(|(line, header, _)| (*line, !header.len())) else {
        let problem =
            "there is no header: begin with a row such as `user,password,roles`, or with `[` for JSON".to_owned();
        return Err(NotText { line: 1, problem });
    };
    let columns = columns_of(&header).map_err(|problem| NotText { line: header_line, problem })?;
    let is_padded = header.iter().any(|heading| heading.trim() != heading);
    for (line, row) in rows(text, separator).filter(|(line, row)| *line > header_line && *row != header) {
        let fields = read_row(&columns, &row, is_padded, separator.into());
        fields.and_then(|fields| add(line, fields)).map_err(|problem| NotText { line, problem })?;
    }
    Ok((1..).zip(&header).filter(|(_, heading)| is_unknown(heading)).map(|(number, _)| number).collect())
}

fn is_unknown(heading: &str) -> bool {
    Column::named(heading).is_none() && !heading.trim().is_empty()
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
    // Beside the user alone, it may be the password in another language.
    let has_only_users = header.iter().filter_map(Column::named).all(|it| matches!(it, Column::User | Column::Ignored));
    let mut columns = Vec::new();
    for (heading, number) in header.iter().zip(1..) {
        if is_unknown(heading) && (has_only_users || Column::is_resembled_by(heading)) {
            return Err(format!("column {number} is unknown: remove it, or call it {}", Column::NAMES));
        }
        let column = Column::named(heading).or(is_unknown(heading).then_some(Column::Ignored));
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
) -> Result<Fields, String> {
    let mut fields = Fields::default();
    if columns.iter().skip(row.len()).any(Option::is_some) {
        return Err(format!("the row has {} cells, and the header has more: is it cut off, or no user?", row.len()));
    }
    for (at, cell) in row.iter().enumerate() {
        let text = cell.trim();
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
            Some(column @ (Column::Password | Column::Salt)) if !is_padded && !text.is_empty() && text != cell => {
                return Err(format!("the {} has a blank at one end: remove it", column.name()));
            }
            Some(column @ (Column::User | Column::Roles)) => fields.set(column, &unescape(read_text(text, column)?))?,
            Some(column) => fields.set(column, read_text(text, column)?)?,
        }
    }
    Ok(fields)
}

/// Whether a cell looks like a long number that a spreadsheet has rounded.
fn is_rounded(cell: &str) -> bool {
    let is_number =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || b".,".contains(&byte));
    cell.split_once("E+").is_some_and(|(digits, exponent)| is_number(digits) && is_number(exponent))
}

fn read_text(cell: &str, column: Column) -> Result<&str, String> {
    if is_rounded(cell) {
        let what = column.name();
        return Err(format!("a spreadsheet has rounded the {what}: format the column as text, and enter it again"));
    }
    // Exports write `="007"` to keep the zeros.
    Ok(cell.strip_circumfix("=\"", '"').unwrap_or(cell))
}

fn needs_escape(text: &str) -> bool {
    let text = text.trim_start_matches(['\'', '"', ' ']);
    text.starts_with(FORMULA_STARTS) || is_rounded(text)
}

/// Spreadsheets of some languages split a line at each `;`, even within quotes. So each part may become a cell.
fn map_parts(cell: &str, change: fn(&str) -> Cow<'_, str>) -> String {
    Vec::from_iter(cell.split(';').map(change)).join(";")
}

fn escape(cell: &str) -> String {
    map_parts(cell, |part| if needs_escape(part) { format!("'{part}").into() } else { part.into() })
}

fn unescape(cell: &str) -> String {
    map_parts(cell, |part| part.strip_prefix('\'').filter(|text| needs_escape(text)).unwrap_or(part).into())
}

/// One row of CSV. Text that a spreadsheet would run as a formula, or take for a rounded number, gets an apostrophe
/// before it.
pub fn row<T: AsRef<str>>(cells: &[T]) -> String {
    let escaped = cells.iter().map(|cell| escape(cell.as_ref()));
    let mut writer = csv::WriterBuilder::new().buffer_capacity(256).from_writer(Vec::new());
    writer.write_record(escaped).expect("memory can be written");
    String::from_utf8(writer.into_inner().expect("memory can be written")).expect("it was made from strings")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(text: &str) -> Result<Vec<UserRow>, String> {
        let rows = read(text.into(), Options::default()).map_err(|error| error.to_string())?.users;
        Ok(rows.into_values().flatten().map(|row| UserRow { line: None, ..row }).collect())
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
    fn json_reads_like_csv_but_keeps_each_text_as_it_is() {
        let json = r#"[{"user_id": 7, "password": "pw", "is_superuser": true, "namespace": null}]"#;
        assert_eq!(users(json), Ok(users("user_id,password,is_superuser\n7,pw,true").expect("a table")));
        let odd = &users(r#"[{"user_id": "'=a", "password": " 1E+5"}]"#).expect("a list")[0];
        assert_eq!((&*odd.user, odd.password.as_deref()), ("'=a", Some(" 1E+5")));
    }

    #[test]
    fn a_column_that_resembles_none_of_ours_is_left_out_with_a_notice() {
        let text = "user,Site,password,Installed on\na,Berlin,pw,\"1 May, 2026\"\n";
        assert_eq!(users(text), users("user,password\na,pw"));
        let notice = read(text.into(), Options::default()).expect("a table").notice();
        assert_eq!(
            notice.as_deref(),
            Some("column 2 is unknown, and is left out; column 4 is unknown, and is left out")
        );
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
            ("user,roles,pasword\n", "line 1: column 3 is unknown"),
            ("user,password,Is Active\n", "line 1: column 3 is unknown"),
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
            ("user_id,is_superuser\na,hunter2\n", "line 2: is_superuser: write yes or no"),
            ("user_id,password_hash,salt\na,hunter2,1.2E+31\n", "line 2: a spreadsheet has rounded the salt"),
            ("user_id,password,salt\na,hunter2,x\n", "line 2: there is a salt, but no password_hash"),
            ("user_id,namespace\na,x\na,\na,default\n", "line 4: \"a\" is in line 3 too"),
            ("user_id,namespace\na,x/y\n", "line 2: namespace: "),
            (
                "user,password_hash\na,PBKDF2$sha512$600001$$hunter2hunter2AA\n",
                "line 2: password_hash: this hash takes",
            ),
            ("[{\"user_id\": \"a\"},\n\"hunter2\"]", "line 2: expected an object"),
            ("[\n{\"user_id\": \"a\", \"hunter2\": 1}]", "line 2: this user has an unknown key"),
            ("[\n\n{\"user_id\": \"a\", \"password\": [\"hunter2\"]}]", "line 3: password: expected text"),
            ("[{\"user_id\": \"a\",\n\"password\": hunter2}]", "line 2: expected a list of users in JSON"),
        ] {
            let problem = users(text).expect_err(text);
            assert!(problem.starts_with(expected) && !problem.contains("hunter2"), "{problem}");
        }
    }

    #[test]
    fn names_stay_text_and_come_back_as_they_were() {
        let names = [
            "=1+1",
            "'=x",
            "'a",
            "@SUM(A1)",
            "a,\"b\";c",
            "-1",
            "=\"007\"",
            "1E+5",
            "a;=1;@b",
            "a;\"=1",
            "a; +1",
            "a;'=1",
        ];
        let table = names.iter().fold(row(&["user", "roles"]), |table, name| table + &row(&[name, "-r"]));
        assert!(
            table.split(['\n', ';']).all(|cell| !cell.trim_start_matches(['"', ' ']).starts_with(FORMULA_STARTS)),
            "{table}"
        );
        let read = users(&table).expect("its own table");
        assert_eq!(read.iter().map(|row| &*row.user).collect::<Vec<_>>(), names);
        assert_eq!(read[0].roles, Some(vec!["-r".to_owned()]));
    }
}
