//! Makes text that clients have chosen safe for a terminal.

use std::fmt::Write;

/// Writes the characters that a terminal would obey, or that reorder or hide text, as JSON's escapes.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        let is_invisible = matches!(character, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
        match character.is_control() || is_invisible {
            true => write!(shown, "\\u{:04x}", u32::from(character)).expect("a string takes all"),
            false => shown.push(character),
        }
    }
    shown
}
