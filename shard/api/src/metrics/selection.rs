//! Chooses the series to export when there are too many.

/// Keeps at most `count_max` items, taken from the tenants in turn. `key` returns an item's tenant and its
/// rank within the tenant; the lowest rank is taken first.
pub(super) fn select_fairly<T, Tenant: Ord, Rank: Ord>(
    mut items: Vec<T>,
    count_max: usize,
    key: impl Fn(&T) -> (Tenant, Rank),
) -> Vec<T> {
    if items.len() <= count_max {
        return items;
    }
    items.sort_by_cached_key(&key);
    let by_tenant = items.chunk_by(|a, b| key(a).0 == key(b).0);
    let turns = Vec::from_iter(by_tenant.flat_map(|items| 0..items.len()));
    let mut ranked = Vec::from_iter(turns.into_iter().zip(items));
    ranked.sort_by_key(|(turn, _)| *turn);
    ranked.truncate(count_max);
    ranked.into_iter().map(|(_, item)| item).collect()
}

/// The order of magnitude of a value. Ranking by it keeps the selection stable while values fluctuate.
pub(super) fn magnitude(value: u64) -> Option<u32> {
    value.checked_ilog(4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_take_turns_with_their_lowest_ranks() {
        let items = vec![('a', 4), ('b', 9), ('a', 2), ('a', 3), ('a', 1)];
        let selected = select_fairly(items, 3, |item| *item);
        assert_eq!(selected, [('a', 1), ('b', 9), ('a', 2)]);
    }
}
