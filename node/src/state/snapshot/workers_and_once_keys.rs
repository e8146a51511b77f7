//! Encodes and decodes the tables of idempotency keys, and of workers with their calls.

use bytes::Bytes;
use flotilla_proto::state as proto;

use crate::state::State;
use crate::state::buckets::Bucket;
use crate::state::callers::Caller;
use crate::state::change::Owner;
use crate::state::change::worker_step::LoadedData;
use crate::state::programs::{Program, Standing};
use crate::state::tenure::Tenure;
use crate::state::workers::{Holder, WorkerRow};

impl State {
    pub(super) fn encode_once_keys(&self) -> impl Iterator<Item = proto::OnceKey> {
        self.once_keys.iter().map(|(key, &(digest, expires_ms))| proto::OnceKey {
            key: Bytes::copy_from_slice(key),
            digest,
            expires_ms,
        })
    }

    /// A snapshot that has only the tables of the workers.
    pub(super) fn encode_worker_tables(&self) -> proto::Snapshot {
        let workers = self.workers.rows.iter().map(|row| proto::Worker {
            agent: row.agent,
            owner: Some(proto::Owner { node: row.owner.node, incarnation: row.owner.incarnation }),
            name: row.name,
            application: row.program.application.to_string(),
            program: row.program.name.to_string(),
            channel: row.program.channel.to_string(),
            ignores_channel: row.program.ignores_channel,
            standing: match row.standing {
                Standing::HasHandlers => 0,
                Standing::LacksHandlers => 1,
                Standing::Displaced => 2,
                Standing::OnlyEmits => 3,
            },
            process: row.data.map(|data| data.process),
            after_tenure: row.data.map_or(0, |data| data.after_tenure),
            is_draining: row.is_draining,
            epoch: row.epoch,
        });
        let holders = self.workers.holders.iter().map(|(&name, &Holder { buckets, missed_ms })| {
            proto::Holder { name, buckets, missed_ms }
        });
        let user = |&Owner { node, incarnation }: &Owner| proto::Owner { node, incarnation };
        let buckets = self.workers.buckets.iter().map(|(&bucket, row)| proto::Bucket {
            bucket: bucket.into(),
            holder: row.holder,
            epoch: row.epoch,
            users: row.users.iter().map(user).collect(),
            unused_ms: row.unused_ms,
        });
        let callers = self.callers.iter().map(|(&process, row)| {
            let &Caller { link, agent, incarnation, applied, outdated, ended_ms } = row;
            proto::Caller { process, link, agent, incarnation, applied, outdated, ended_ms }
        });
        let Tenure { number, agent, process, has_ended } = self.workers.tenure;
        proto::Snapshot {
            tenure: (number > 0).then_some(proto::Tenure { number, agent, process, has_ended }),
            served_program: self.workers.served.as_ref().map(|program| proto::Program {
                application: program.application.to_string(),
                name: program.name.to_string(),
                channel: program.channel.to_string(),
                ignores_channel: program.ignores_channel,
            }),
            callers: callers.collect(),
            workers: workers.collect(),
            holders: holders.collect(),
            buckets: buckets.collect(),
            worker_epoch: self.workers.epoch,
            ..proto::Snapshot::default()
        }
    }

    /// The error says what is invalid.
    pub(super) fn restore_workers_and_once_keys(
        &mut self,
        snapshot: &proto::Snapshot,
    ) -> Result<(), &'static str> {
        for row in &snapshot.once_keys {
            let key =
                row.key[..].try_into().map_err(|_| "an idempotency key is not 16 bytes long")?;
            self.once_keys.insert(key, row.digest, row.expires_ms);
        }
        for row in &snapshot.workers {
            let owner = row.owner.ok_or("a worker has no node")?;
            self.workers.rows.push_back(WorkerRow {
                agent: row.agent,
                owner: Owner { node: owner.node, incarnation: owner.incarnation },
                name: row.name,
                program: Program::new(
                    &row.application,
                    &row.program,
                    &row.channel,
                    row.ignores_channel,
                ),
                standing: match row.standing {
                    0 => Standing::HasHandlers,
                    1 => Standing::LacksHandlers,
                    2 => Standing::Displaced,
                    3 => Standing::OnlyEmits,
                    _ => return Err("a worker has an unknown standing"),
                },
                data: row
                    .process
                    .map(|process| LoadedData { process, after_tenure: row.after_tenure }),
                is_draining: row.is_draining,
                epoch: row.epoch,
            });
        }
        for &proto::Holder { name, buckets, missed_ms } in &snapshot.holders {
            self.workers.holders.insert(name, Holder { buckets, missed_ms });
        }
        for &row in &snapshot.callers {
            let proto::Caller { process, link, agent, incarnation, applied, outdated, ended_ms } =
                row;
            let row = Caller { link, agent, incarnation, applied, outdated, ended_ms };
            self.callers.insert(process, row);
        }
        let proto::Tenure { number, agent, process, has_ended } =
            snapshot.tenure.unwrap_or_default();
        self.workers.tenure = Tenure { number, agent, process, has_ended };
        let served = snapshot.served_program.as_ref();
        self.workers.served = served
            .map(|it| Program::new(&it.application, &it.name, &it.channel, it.ignores_channel));
        self.workers.epoch = snapshot.worker_epoch;
        for row in &snapshot.buckets {
            let bucket = row.bucket.try_into().map_err(|_| "a bucket is out of range")?;
            let &proto::Bucket { holder, epoch, unused_ms, .. } = row;
            let users = row.users.iter();
            let users =
                users.map(|&proto::Owner { node, incarnation }| Owner { node, incarnation });
            let row = Bucket { holder, epoch, users: users.collect(), unused_ms };
            self.workers.buckets.insert(bucket, row);
        }
        Ok(())
    }
}
