"""The role of a worker. Only the placement "single" has standbys; otherwise every linked worker is active."""

from enum import StrEnum
from typing import Literal


class Role(StrEnum):
    UNKNOWN = "unknown"  # The worker has no link, or its link has not had a lease yet.
    STANDBY = "standby"  # Another worker has all clients. A standby keeps this role between links.
    ACTIVE = "active"
    RELEASED = "released"  # The worker was active until it handed its clients over.


RoleEvent = Literal["activate", "stand by", "release", "reset"]
# A role that an event does not list stays. Leases can lag, so none of them demotes the active worker.
TRANSITIONS: dict[RoleEvent, dict[Role, Role]] = {
    "activate": {Role.UNKNOWN: Role.ACTIVE, Role.STANDBY: Role.ACTIVE},
    "stand by": {Role.UNKNOWN: Role.STANDBY},
    "release": {Role.ACTIVE: Role.RELEASED},
    "reset": {Role.ACTIVE: Role.UNKNOWN, Role.RELEASED: Role.UNKNOWN},
}


def next_role(role: Role, event: RoleEvent) -> Role:
    return TRANSITIONS[event].get(role, role)
