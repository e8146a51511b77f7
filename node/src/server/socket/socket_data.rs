//! The values that an application stores in a socket: JSON data and Rust extensions.

use std::any::TypeId;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::server::objects::socket_object::Socket;

impl Socket {
    /// Decodes the [data](Self::data) of the socket.
    pub fn data_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_value(Value::Object(Map::clone(&self.data())))
    }

    /// Changes the [data](Self::data) of the socket. Returns the result of `change`.
    ///
    /// `change` must not use this socket, because the socket is locked meanwhile.
    pub fn update_data<R>(&self, change: impl FnOnce(&mut Map<String, Value>) -> R) -> R {
        self.change_own(|own| change(Arc::make_mut(own.current_data())))
    }

    /// Replaces the [data](Self::data) by the text of a JSON object, without parsing it.
    pub(crate) fn set_data_text(&self, text: &str) {
        self.change_own(|own| text.clone_into(own.data_text.get_or_insert_default()));
    }

    /// Returns the [data](Self::data) as JSON text.
    pub(crate) fn data_text(&self) -> String {
        let text = self.own().and_then(|own| own.data_text.clone());
        text.unwrap_or_else(|| serde_json::to_string(&*self.data()).expect("an object is JSON"))
    }

    /// Stores a Rust value in the socket, one for each type. Returns the previous value of this
    /// type.
    ///
    /// The value exists only on this node. A [recovered](Self::recovered) socket does not get it
    /// back. The value stays after the disconnect, so it must not own this socket: neither would
    /// ever be freed.
    pub fn set_extension<T: Send + Sync + 'static>(&self, value: T) -> Option<Arc<T>> {
        let value = Arc::new(value);
        let old = self.change_own(|own| own.extensions.insert(TypeId::of::<T>(), value));
        old.and_then(|old| old.downcast().ok())
    }

    /// Returns the value of this type that [`set_extension`](Self::set_extension) has stored.
    pub fn extension<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let value = self.own()?.extensions.get(&TypeId::of::<T>()).cloned();
        value.and_then(|value| value.downcast().ok())
    }
}
