//! Creation of a member's identity, with the small files that must exist before it.

use kontiki_datadir::directory::{DataDirectory, DirectoryError, failed};
use kontiki_datadir::held::HeldFile;
use kontiki_datadir::identity::{self, FirstMember, Identity};
use kontiki_datadir::known;
use kontiki_datadir::marks::Mark;
use kontiki_engine::base::{ClusterId, FeatureLevel, Incarnation, MemberId};
use kontiki_engine::shard::Prefixes;
use kontiki_engine::shard::event::KnownMembers;
use kontiki_engine::shard::held::Held;

use crate::config::{self, Founding, texts};

/// Part of a new member's identity that the cluster decides.
pub(crate) struct Origin {
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
    pub(crate) first_members: Vec<FirstMember>,
    pub(crate) prefixes: Prefixes,
    pub(crate) restored_from: u64,
}

/// First checkpoint of a shard, as it was read back.
pub(crate) struct Stored {
    pub(crate) held: Held,
    pub(crate) has_large_values: bool,
    pub(crate) level: FeatureLevel,
}

impl Origin {
    /// Returns the origin of a first member of a new cluster.
    pub(crate) fn bootstrap(founding: Founding, prefixes: Prefixes) -> Origin {
        let first_members = founding.members.into_iter().map(|member| FirstMember {
            id: member.id,
            peer_urls: texts(&member.peer_urls),
        });
        Origin {
            cluster: prefixes.cluster_id(founding.cluster_id),
            prefixes,
            restored_from: 0,
            member: founding.member_id,
            first_members: first_members.collect(),
        }
    }

    /// Creates the identity in a directory without a log. `checkpoints` is empty, or has an item for each shard.
    pub(crate) fn create(
        self,
        name: &str,
        directory: &DataDirectory,
        checkpoints: &[Stored],
    ) -> Result<Identity, DirectoryError> {
        let has_checkpoint = !checkpoints.is_empty();
        let incarnation = identity::random_u128()
            .map_err(|source| failed(directory.path(), "read random bytes", source))?;
        let levels = checkpoints.iter().map(|stored| stored.level);
        let identity = Identity {
            cluster: self.cluster,
            member: self.member,
            incarnation: Incarnation(incarnation),
            name: name.to_owned(),
            created_by: config::KONTIKI_VERSION.to_owned(),
            first_members: self.first_members,
            prefixes: self.prefixes,
            restored_from: self.restored_from,
            has_large_values: checkpoints.iter().any(|stored| stored.has_large_values),
            level: levels.fold(FeatureLevel::OLDEST, Ord::max),
        };

        let known = KnownMembers {
            // The log begins anew behind the checkpoint, as after a cut.
            just_cut: has_checkpoint,
            // A single first member needs no confirmation from others.
            confirmed: identity.began_alone(),
            ..KnownMembers::default()
        };
        for shard in identity.prefixes.shards() {
            let log_directory = directory.log_directory(shard)?;
            identity::store_owner(&log_directory, identity.incarnation)?;
            known::store(&log_directory, &known)?;
        }
        for (shard, stored) in identity.prefixes.shards().zip(checkpoints) {
            HeldFile::beside(&directory.checkpoint_path(shard), identity.incarnation)
                .store(&stored.held)?;
        }
        if has_checkpoint {
            Mark::RESTORED.write(directory.path(), identity.incarnation.to_string())?;
        }
        // Last: a directory with an identity has everything else.
        identity::store(directory, &identity)?;
        if has_checkpoint {
            // If the directory is copied over an old one, that one's copy must not stay.
            identity::keep_copy(directory, &identity)?;
        }
        Ok(identity)
    }
}
