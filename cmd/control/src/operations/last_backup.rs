//! The time of the last good backup.

use crate::Control;
use bifro_api_types::Timestamp;

pub const RECORD: &str = "backup/last";

pub fn last_backup(control: &Control) -> Option<Timestamp> {
    control.directory.get(RECORD)
}
