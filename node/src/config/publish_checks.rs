//! Checks the section `[publish]`.

use super::setting_checks::{SettingProblem, require};
use crate::state::{USER_ROOM, WATCH_ROOM};

pub(super) fn check_publish(events: &[String], rooms: &[String]) -> Result<(), SettingProblem> {
    for name in events {
        let problem = format!("{name:?} must be a complete event name, without *");
        require(!name.is_empty() && !name.contains('*'), "publish.events", &problem)?;
    }
    for room in rooms {
        let prefix = room.strip_suffix('*');
        let problem = format!("{room:?} must be a name, or a prefix followed by a single *");
        let is_pattern = !room.is_empty() && !prefix.unwrap_or(room).contains('*');
        require(is_pattern, "publish.rooms", &problem)?;
        let problem = format!("{room:?} is a watcher room; write it without {WATCH_ROOM}");
        require(!room.starts_with(WATCH_ROOM), "publish.rooms", &problem)?;
        let problem = format!("{room:?} matches nothing: a prefix never matches a user's room");
        require(!prefix.is_some_and(|it| it.starts_with(USER_ROOM)), "publish.rooms", &problem)?;
    }
    let problem = "needs publish.rooms, such as [\"doc:*\"]";
    require(events.is_empty() || !rooms.is_empty(), "publish.events", problem)
}

#[cfg(test)]
mod tests {
    use crate::config::{Args, FullConfig};

    #[test]
    fn publish_settings_that_cannot_work_name_their_fix() {
        for (settings, expected) in [
            ("publish.events=typing publish.rooms=doc:*,lobby", "ok"),
            ("publish.events=typing", "needs publish.rooms"),
            ("publish.events=* publish.rooms=lobby", "without *"),
            ("publish.rooms=a:*:b", "followed by a single *"),
            ("publish.rooms=presence:doc:*", "write it without presence:"),
            ("publish.rooms=user:*", "matches nothing"),
            ("publish.rate=0", "1 to 1000"),
        ] {
            let set = settings.split(' ').map(Into::into).collect();
            let read = FullConfig::from_sources(&Args { set, ..Args::default() }, []);
            let found = read.map_or_else(|error| error.to_string(), |_| "ok".into());
            assert!(found.contains(expected), "{settings}: {found}");
        }
    }
}
