//! Rejects the `die-at` header in a build without the drills, which implement fault injection.

use std::str::FromStr;
use std::sync::Arc;

use quicraft_manager::ChangeObserver;

pub(crate) enum DieAt {}

#[derive(Debug, thiserror::Error)]
#[error("this kv cannot inject faults; build it without `--cfg without_drills`")]
pub(crate) struct InvalidDieAt;

impl DieAt {
    pub(crate) fn observer(self) -> Arc<dyn ChangeObserver> {
        match self {}
    }
}

impl FromStr for DieAt {
    type Err = InvalidDieAt;

    fn from_str(_: &str) -> Result<Self, InvalidDieAt> {
        Err(InvalidDieAt)
    }
}
