//! Generates calls from a seed. There are few users, roles, keys and leases, so calls often affect each other.

use std::fmt::Debug;

use bytes::Bytes;
use holdfast_proto::{
    authpb::{Permission, UserAddOptions},
    etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion},
    framing::PREFIX_BYTES,
};
use prost::Message;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::AUTHENTICATE;
use crate::wire::{self, Method};

const ROOT: &str = "root";
/// User names. The empty name never signs in, so it stands for a caller without a token.
const USERS: [&str; 6] = [ROOT, "ann", "ann", "bob", "bob", ""];
const ROLES: [&str; 6] = [ROOT, "x", "x", "y", "y", ""];
const PASSWORD: &str = "secret";
/// The key ranges of requests. No range is empty, because etcd requires more permissions than an empty range needs.
const RANGES: [(&str, &str); 8] = [
    ("a", ""),
    ("b", ""),
    ("c", ""),
    ("a", "b"),
    ("a", "c"),
    ("b", "d"),
    ("b", "\0"),
    ("\0", "\0"),
];
/// The key ranges of permissions. Each has a different start key. Otherwise etcd keeps a permission that a grant should
/// replace.
const GRANTED: [(&str, &str); 6] = [
    ("a", ""),
    ("a\0", "b"),
    ("b", "c"),
    ("c", "\0"),
    ("\0", "\0"),
    ("d", "a"),
];

macro_rules! auth {
    ($name:literal) => {
        concat!("/etcdserverpb.Auth/", $name)
    };
}

/// One request and the user who sends it.
pub struct Call {
    pub user: &'static str,
    pub method: Method,
    pub frame: Bytes,
    pub text: String,
}

impl Call {
    fn new(method: Method, request: impl Message + Debug) -> Self {
        Self {
            user: ROOT,
            method,
            frame: wire::frame(&request),
            text: format!("{request:?}"),
        }
    }

    pub fn message(&self) -> Bytes {
        self.frame.slice(PREFIX_BYTES..)
    }
}

pub struct Generator(StdRng);

impl Iterator for Generator {
    type Item = Call;

    fn next(&mut self) -> Option<Call> {
        let (mut call, is_for_root) = match self.0.random_range(0..100) {
            0..12 => (self.sign_in(), false),
            12..40 => (self.change(), true),
            40..55 => (self.question(), false),
            _ => (self.data(), false),
        };
        if !is_for_root || self.0.random_ratio(1, 10) {
            call.user = self.pick(&USERS);
        }
        Some(call)
    }
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())]
    }

    fn names(&mut self) -> (String, String) {
        (self.pick(&USERS).to_owned(), self.pick(&ROLES).to_owned())
    }

    fn range(&mut self) -> (Bytes, Bytes) {
        let (key, end) = self.pick(&RANGES);
        (key.into(), end.into())
    }

    fn sign_in(&mut self) -> Call {
        let (name, password) = (
            self.names().0,
            self.pick(&[PASSWORD, PASSWORD, PASSWORD, "wrong"]).into(),
        );
        Call::new(AUTHENTICATE, pb::AuthenticateRequest { name, password })
    }

    fn change(&mut self) -> Call {
        let ((name, role), (key, range_end)) = (self.names(), self.pick(&GRANTED));
        let (key, range_end) = (Bytes::from(key), Bytes::from(range_end));
        let (password, hashed_password) = (PASSWORD.to_owned(), String::new());
        match self.0.random_range(0..100) {
            0..8 => Call::new(auth!("AuthEnable"), pb::AuthEnableRequest {}),
            8 => Call::new(auth!("AuthDisable"), pb::AuthDisableRequest {}),
            9..24 => {
                let no_password = name != ROOT && self.0.random_ratio(1, 8);
                let options = Some(UserAddOptions { no_password });
                Call::new(
                    auth!("UserAdd"),
                    pb::AuthUserAddRequest {
                        name,
                        password,
                        options,
                        hashed_password,
                    },
                )
            }
            24..26 => Call::new(auth!("UserDelete"), pb::AuthUserDeleteRequest { name }),
            26..28 => Call::new(
                auth!("UserChangePassword"),
                pb::AuthUserChangePasswordRequest {
                    name,
                    password,
                    hashed_password,
                },
            ),
            28..48 => {
                // Other users rarely get the role `root`, so that their permissions matter.
                let role = if name == ROOT {
                    ROOT.into()
                } else {
                    role.replace(ROOT, self.pick(&["x", "y", "x", ROOT]))
                };
                Call::new(
                    auth!("UserGrantRole"),
                    pb::AuthUserGrantRoleRequest { user: name, role },
                )
            }
            48..54 => Call::new(
                auth!("UserRevokeRole"),
                pb::AuthUserRevokeRoleRequest { name, role },
            ),
            54..64 => Call::new(auth!("RoleAdd"), pb::AuthRoleAddRequest { name: role }),
            64..66 => Call::new(auth!("RoleDelete"), pb::AuthRoleDeleteRequest { role }),
            66..88 => {
                let perm = Some(Permission {
                    perm_type: self.0.random_range(0..3),
                    key,
                    range_end,
                });
                let perm = perm.filter(|_| !self.0.random_ratio(1, 30));
                Call::new(
                    auth!("RoleGrantPermission"),
                    pb::AuthRoleGrantPermissionRequest { name: role, perm },
                )
            }
            _ => Call::new(
                auth!("RoleRevokePermission"),
                pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                },
            ),
        }
    }

    fn question(&mut self) -> Call {
        let (name, role) = self.names();
        match self.0.random_range(0..12) {
            0 => Call::new(auth!("AuthStatus"), pb::AuthStatusRequest {}),
            // etcd treats a caller without a token as the user with the empty name.
            1 if name.is_empty() => self.question(),
            1 => Call::new(auth!("UserGet"), pb::AuthUserGetRequest { name }),
            2 => Call::new(auth!("UserList"), pb::AuthUserListRequest {}),
            3 | 4 => Call::new(auth!("RoleGet"), pb::AuthRoleGetRequest { role }),
            5 => Call::new(auth!("RoleList"), pb::AuthRoleListRequest {}),
            6 => Call::new(wire::STATUS, pb::StatusRequest {}),
            7 => Call::new(
                "/etcdserverpb.Cluster/MemberList",
                pb::MemberListRequest::default(),
            ),
            8 => Call::new(
                "/etcdserverpb.Maintenance/HashKV",
                pb::HashKvRequest::default(),
            ),
            9 => {
                let alarm = pb::AlarmRequest {
                    action: self.pick(&[0, 2]),
                    ..Default::default()
                };
                Call::new("/etcdserverpb.Maintenance/Alarm", alarm)
            }
            10 => Call::new(
                "/etcdserverpb.Cluster/MemberRemove",
                pb::MemberRemoveRequest { id: 77 },
            ),
            _ => Call::new(
                wire::COMPACT,
                pb::CompactionRequest {
                    revision: 1 << 40,
                    physical: false,
                },
            ),
        }
    }

    fn data(&mut self) -> Call {
        let ((key, range_end), id) = (self.range(), self.0.random_range(1..=2));
        match self.0.random_range(0..16) {
            0..8 => match self.operation(2) {
                Request::RequestRange(range) => Call::new(wire::RANGE, range),
                Request::RequestPut(put) => Call::new(wire::PUT, put),
                Request::RequestDeleteRange(delete) => Call::new(wire::DELETE, delete),
                Request::RequestTxn(txn) => Call::new(wire::TXN, txn),
            },
            // etcd checks only the first key of a watch that has no end.
            8 | 9 if range_end == "\0" => self.data(),
            8 | 9 => {
                let create = pb::WatchCreateRequest {
                    key,
                    range_end,
                    ..Default::default()
                };
                let request_union = Some(RequestUnion::CreateRequest(create));
                Call::new(wire::WATCH, pb::WatchRequest { request_union })
            }
            10 | 11 => Call::new(wire::GRANT, pb::LeaseGrantRequest { id, ttl: 3600 }),
            12 => Call::new(wire::REVOKE, pb::LeaseRevokeRequest { id }),
            13 => Call::new(wire::KEEP_ALIVE, pb::LeaseKeepAliveRequest { id }),
            14 => Call::new(
                wire::TIME_TO_LIVE,
                pb::LeaseTimeToLiveRequest {
                    id,
                    keys: self.0.random(),
                },
            ),
            _ => Call::new(wire::LEASES, pb::LeaseLeasesRequest {}),
        }
    }

    /// Generates an operation. A transaction has at most one write per branch, so it is never rejected for duplicate
    /// keys.
    fn operation(&mut self, depth: u32) -> Request {
        let ((key, range_end), prev_kv) = (self.range(), self.0.random_ratio(1, 3));
        match self.0.random_range(0..if depth == 0 { 4 } else { 7 }) {
            0 => self.read(),
            1 | 2 => {
                let lease = self.0.random_range(0..=2);
                Request::RequestPut(pb::PutRequest {
                    key,
                    prev_kv,
                    lease,
                    ..Default::default()
                })
            }
            3 => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                range_end,
                prev_kv,
            }),
            _ => {
                let compare = pb::Compare {
                    key,
                    range_end,
                    ..Default::default()
                };
                let branch = [self.read(), self.operation(depth - 1)];
                let branch = branch.map(|request| pb::RequestOp {
                    request: Some(request),
                });
                let mut txn = pb::TxnRequest::default();
                txn.compare.extend(prev_kv.then_some(compare));
                *if self.0.random() {
                    &mut txn.success
                } else {
                    &mut txn.failure
                } = branch.into();
                Request::RequestTxn(txn)
            }
        }
    }

    fn read(&mut self) -> Request {
        let (key, range_end) = self.range();
        Request::RequestRange(pb::RangeRequest {
            key,
            range_end,
            ..Default::default()
        })
    }
}
