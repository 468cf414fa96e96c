//! Responses that keep the fields that their type does not know.

use std::ops::Deref;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// A decoded value with the JSON that it came from. It dereferences to the value, and is serialized as that JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct Verbatim<T> {
    value: T,
    json: Value,
}

impl<T> Verbatim<T> {
    /// Pairs `value`, which is the field `name`, with its JSON.
    pub(crate) fn member<U: Clone>(&self, name: &str, value: &U) -> Verbatim<U> {
        Verbatim {
            value: value.clone(),
            json: self.json[name].clone(),
        }
    }

    /// Pairs each of `values`, which are the list in the field `name`, with its JSON.
    pub(crate) fn elements<U: Clone>(&self, name: &str, values: &[U]) -> Vec<Verbatim<U>> {
        let elements = values.iter().enumerate().map(|(index, value)| Verbatim {
            value: value.clone(),
            json: self.json[name][index].clone(),
        });
        elements.collect()
    }
}

impl<T> Deref for Verbatim<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        let value = T::deserialize(&json).map_err(D::Error::custom)?;
        Ok(Self { value, json })
    }
}
