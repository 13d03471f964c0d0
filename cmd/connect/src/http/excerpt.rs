//! Quotes the body of an error. A service may repeat the request in it, so the request's secrets are taken out.

use crate::HIDDEN;

const CHARACTERS_MAX: usize = 300;

/// Shorter parts of a secret are hidden only where they are a whole word. They would be found within many words.
const PART_BYTES_MIN: usize = 6;

/// The runs of letters and digits in secrets. They stay the same in any escaped form of a secret.
pub(super) struct Secrets(Vec<String>);

fn is_border(character: char) -> bool {
    !character.is_alphanumeric()
}

impl Secrets {
    pub(super) fn new<'a>(secrets: impl Iterator<Item = &'a str>) -> Self {
        Self(secrets.flat_map(|it| it.split(is_border)).filter(|it| !it.is_empty()).map(str::to_owned).collect())
    }

    /// The beginning of a body, on one line.
    pub(super) fn excerpt(&self, body: &[u8]) -> String {
        let body = String::from_utf8_lossy(body);
        let body = percent_encoding::percent_decode_str(body.trim()).decode_utf8_lossy();
        let pieces = body.split_inclusive(is_border).flat_map(|piece| {
            let word = piece.trim_end_matches(is_border);
            let is_secret =
                self.0.iter().any(|part| word == part || part.len() >= PART_BYTES_MIN && word.contains(part));
            [if is_secret { HIDDEN } else { word }, &piece[word.len()..]]
        });
        pieces.flat_map(str::chars).map(|it| if it.is_control() { ' ' } else { it }).take(CHARACTERS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_is_short_and_has_no_secret_in_any_form() {
        let secrets = Secrets::new(["ab/hushhush", "s"].into_iter());
        let excerpt = secrets.excerpt(b"no such table\nab\\/hushhush ab%2Fhushhush \\u002fhushhush\n");
        assert_eq!(excerpt.replace(HIDDEN, "*"), "no such table *\\/* */* \\*");
        assert_eq!(secrets.excerpt(&[b'x'; 9_000]).len(), CHARACTERS_MAX);
    }
}
