//! A directory of a running member that is no longer at its path, and the remedy.

/// Gauge with a series for each [`Absence`], in the label `reason`.
pub const METRIC: &str = "kontiki_data_missing";

/// Reason why a directory is not at its path. The worst comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    Renamed,
    /// Unmounted, hidden by another mount, or gone for an unknown reason.
    Inaccessible,
    Deleted,
}

impl Absence {
    pub const ALL: [Self; 3] = [Self::Renamed, Self::Inaccessible, Self::Deleted];

    pub fn name(self) -> &'static str {
        match self {
            Self::Renamed => "renamed",
            Self::Inaccessible => "inaccessible",
            Self::Deleted => "deleted",
        }
    }

    /// Returns what has happened to the member.
    #[must_use]
    pub fn fact(self) -> &'static str {
        match self {
            Self::Renamed => "a directory with its data was renamed while it runs",
            Self::Inaccessible => "a directory with its data is no longer at its path",
            Self::Deleted => "a directory with its data was deleted while it runs",
        }
    }

    #[must_use]
    pub fn remedy(self) -> String {
        const HURRY: &str = "Act now: the member exits when it cannot create its next log segment.";
        const SAVE: &str = "keep the member running, because it may hold the last copy. Run `kontiki backup` at \
                            this member. Then replace the member, or restore that backup";
        match self {
            Self::Renamed => format!("Rename the directory back, and run `explain` again. {HURRY}"),
            Self::Inaccessible => {
                format!(
                    "Mount its disk, or move the directory back. If the files are lost, {SAVE}."
                )
            }
            Self::Deleted => format!("The files are lost, so {SAVE}."),
        }
    }
}
