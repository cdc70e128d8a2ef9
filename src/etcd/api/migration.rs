//! The calls of `kontiki migrate`: the state of a migration, and its steps.

use bytes::Bytes;
use kontiki_engine::shard::event::{
    Migration, MigrationPhase, MigrationStep, ReadRequest, WriteRequest,
};

use super::form;
use super::method::{Call, Context};
use super::pb::etcdserverpb::ResponseHeader;
use super::pb::kontiki as pb;
use super::status::{Code, Status};

pub(super) fn state(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::MigrationRequest {} = form::decode(message)?;
    Ok(ReadRequest::Migration.into())
}

pub(super) fn step(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::MigrateRequest { step } = form::decode(message)?;
    let step = MigrationStep::decode(&step).ok_or_else(|| {
        let text = "kontiki: unknown step of a migration: use the `kontiki migrate` of the members' version";
        Status::new(Code::InvalidArgument, text.to_owned())
    })?;
    Ok(WriteRequest::Migrate(Box::new(step)).into())
}

pub(super) fn response(
    header: Option<ResponseHeader>,
    migration: Migration,
    floor: i64,
) -> pb::MigrationResponse {
    let phase = match migration.phase {
        MigrationPhase::Unstarted => pb::MigrationPhase::Unstarted,
        MigrationPhase::Following => pb::MigrationPhase::Following,
        MigrationPhase::Holding => pb::MigrationPhase::Holding,
        MigrationPhase::Promoted => pb::MigrationPhase::Promoted,
        MigrationPhase::Aborted => pb::MigrationPhase::Aborted,
    };
    pb::MigrationResponse {
        header,
        phase: phase.into(),
        source: migration.source,
        alarm_id: migration.alarm_id,
        whole_from: migration.whole_from,
        compact_revision: floor.max(0),
    }
}
