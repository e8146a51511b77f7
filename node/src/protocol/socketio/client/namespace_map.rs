//! A map by namespace. It needs no heap memory for clients that are in one namespace, as most are.

use std::collections::BTreeMap;

use bytestring::ByteString;

/// A value that belongs to one namespace.
pub(crate) trait InNamespace {
    fn namespace(&self) -> &ByteString;
}

/// At most one value for each namespace. A client may be in thousands of them, so an operation on
/// one value does not move or visit the others.
#[derive(Debug)]
pub(crate) struct NamespaceMap<T> {
    first: Option<T>,
    /// `None` if there are no others.
    others: Option<Box<Others<T>>>,
}

type Others<T> = BTreeMap<ByteString, T>;

impl<T: InNamespace> NamespaceMap<T> {
    pub(crate) fn new() -> Self {
        Self { first: None, others: None }
    }

    pub(crate) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.others.as_ref().map_or(0, |others| others.len())
    }

    pub(crate) fn get(&self, namespace: &str) -> Option<&T> {
        match &self.first {
            Some(first) if first.namespace() == namespace => Some(first),
            Some(_) | None => self.others.as_ref()?.get(namespace),
        }
    }

    pub(crate) fn get_mut(&mut self, namespace: &str) -> Option<&mut T> {
        match &mut self.first {
            Some(first) if first.namespace() == namespace => Some(first),
            Some(_) | None => self.others.as_mut()?.get_mut(namespace),
        }
    }

    /// Adds the value of a namespace that has none.
    pub(crate) fn insert(&mut self, value: T) {
        debug_assert!(self.get(value.namespace()).is_none(), "a namespace has one value");
        if self.first.is_none() {
            self.first = Some(value);
        } else {
            let namespace = value.namespace().clone();
            self.others.get_or_insert_default().insert(namespace, value);
        }
    }

    pub(crate) fn remove(&mut self, namespace: &str) -> Option<T> {
        if self.first.as_ref().is_some_and(|first| first.namespace() == namespace) {
            return self.first.take();
        }
        let others = self.others.as_mut()?;
        let removed = others.remove(namespace);
        if others.is_empty() {
            self.others = None;
        }
        removed
    }

    /// Removes the values for which `keeps` returns false.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        if self.first.as_ref().is_some_and(|first| !keeps(first)) {
            self.first = None;
        }
        if let Some(others) = &mut self.others {
            others.retain(|_namespace, value| keeps(value));
            if others.is_empty() {
                self.others = None;
            }
        }
    }

    /// All values, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.first.iter().chain(self.others.iter().flat_map(|others| others.values()))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.first.iter_mut().chain(self.others.iter_mut().flat_map(|others| others.values_mut()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl InNamespace for ByteString {
        fn namespace(&self) -> &ByteString {
            self
        }
    }

    fn with(namespaces: &[&'static str]) -> NamespaceMap<ByteString> {
        let mut map = NamespaceMap::new();
        namespaces.iter().for_each(|namespace| map.insert(ByteString::from_static(namespace)));
        map
    }

    fn sorted(map: &NamespaceMap<ByteString>) -> Vec<&str> {
        let mut namespaces: Vec<&str> = map.iter().map(|namespace| &**namespace).collect();
        namespaces.sort_unstable();
        assert_eq!(map.len(), namespaces.len());
        namespaces
    }

    #[test]
    fn each_value_is_found_until_it_is_removed() {
        let names = ["/", "/a", "/b"];
        for removed in names {
            let mut map = with(&names);
            assert_eq!(map.remove(removed).as_deref(), Some(removed));
            assert_eq!(map.remove(removed), None);
            for name in names {
                let expected = (name != removed).then_some(name);
                assert_eq!(map.get(name).map(|found| &**found), expected);
                assert_eq!(map.get_mut(name).map(|found| &**found), expected);
            }
            map.insert(ByteString::from_static(removed));
            assert_eq!(sorted(&map), names);
        }
        assert_eq!(with(&[]).remove("/"), None);
    }

    #[test]
    fn only_the_kept_values_remain() {
        let mut map = with(&["/", "/a", "/b"]);
        map.retain(|namespace| namespace.len() > 1);
        assert_eq!(sorted(&map), ["/a", "/b"]);
        map.retain(|namespace| namespace == "/b");
        assert_eq!(sorted(&map), ["/b"]);
        map.retain(|_| false);
        assert_eq!(sorted(&map), [""; 0]);
    }

    #[test]
    fn one_value_needs_no_heap_memory() {
        let mut map = with(&["/", "/a"]);
        map.remove("/a");
        assert!(map.others.is_none());
    }
}
