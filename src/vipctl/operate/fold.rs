//! Keeps the text of `status` and `doctor` short in a large cluster, where the same thing is said of every address and
//! route table. JSON is never folded.

use std::collections::BTreeSet;

use vipd_api::problem::NameList;
use vipd_model::Vip;

/// Lists are shortened only in a text that has more bytes than this.
const SHORT_TEXT_MAX: usize = 300;

/// Groups the entries that have the same key, in the order in which the keys first appear.
pub(crate) fn groups<T, K: PartialEq>(
    entries: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<Vec<T>> {
    let mut groups: Vec<(K, Vec<T>)> = Vec::new();
    for entry in entries {
        let key = key(&entry);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(entry),
            None => groups.push((key, vec![entry])),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Pairs each entry with the entries that it stands for. If more than `alike_max` entries have the same key, the first
/// stands for the others. Every other entry keeps its place.
pub(crate) fn alike<'a, T, K: PartialEq>(
    entries: &'a [T],
    alike_max: usize,
    key: impl Fn(&'a T) -> K,
) -> Vec<(&'a T, Vec<&'a T>)> {
    let mut shown = Vec::new();
    for mut group in groups(entries.iter().enumerate(), |(_, entry)| key(entry)) {
        let folded = group.split_off(if group.len() > alike_max { 1 } else { group.len() });
        let folded: Vec<&T> = folded.into_iter().map(|(_, entry)| entry).collect();
        shown.extend(group.into_iter().map(|(at, entry)| (at, entry, folded.clone())));
    }
    shown.sort_by_key(|(at, ..)| *at);
    shown.into_iter().map(|(_, entry, folded)| (entry, folded)).collect()
}

/// Returns the words of `text` without its addresses, ids, numbers and lists of them. Texts that say the same of
/// different routes have the same wording.
pub(crate) fn wording(text: &str) -> Vec<&str> {
    words(text).filter(|word| !is_value(word) && !["and", "more"].contains(word)).collect()
}

/// Describes the texts that `first` stands for, as in `and 2 more like this, for rtb-0b and rtb-0c`.
pub(crate) fn more_like<'a>(first: &str, folded: impl ExactSizeIterator<Item = &'a str>) -> String {
    let count = folded.len();
    let mut named: BTreeSet<&str> = words(first).collect();
    let mut others: Vec<&str> =
        folded.flat_map(words).filter(|word| is_value(word) && named.insert(word)).collect();
    if others.iter().any(|word| is_resource(word)) {
        others.retain(|word| is_resource(word));
    }
    if others.is_empty() {
        return format!("and {count} more like this");
    }
    format!("and {count} more like this, for {}", NameList::of(others))
}

fn is_resource(word: &str) -> bool {
    word.starts_with("rtb-") || word.starts_with("eipalloc-") || word.parse::<Vip>().is_ok()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',', ';', '(', ')'])
        .map(|word| word.trim_end_matches(':'))
        .filter(|word| !word.is_empty())
}

/// Returns true for an address, an id or a number.
fn is_value(word: &str) -> bool {
    word.contains(|c: char| c.is_ascii_digit())
}

/// Shortens each long list of values in a long `text`, as [`NameList`] does. Do not pass advice, which is meant to be
/// copied.
pub(crate) fn lists(text: &str) -> String {
    if text.len() <= SHORT_TEXT_MAX {
        return text.to_owned();
    }
    let mut short = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (items, after) = leading_list(rest);
        let names = NameList::of(&items);
        // A list that goes on with "and" has been shortened by its author.
        if names.are_too_many() && !after.starts_with(" and ") {
            short.push_str(&names.to_string());
            rest = after;
            continue;
        }
        let word_end = rest.find(' ').map_or(rest.len(), |space| space + 1);
        let (kept, after) = rest.split_at(word_end.max(rest.len() - after.len()));
        short.push_str(kept);
        rest = after;
    }
    short
}

/// Splits off the values at the start of `text`, which are separated by commas. If the first value has a remark, as in
/// `rtb-0a (3 s ago)`, remarks count as parts of the values.
fn leading_list(text: &str) -> (Vec<&str>, &str) {
    let word_end = |text: &str| text.find([' ', ',', ';', ')']).unwrap_or(text.len());
    let has_remarks = text.split_at(word_end(text)).1.starts_with(" (");
    let mut items = Vec::new();
    let mut rest = text;
    let mut next = Some(text);
    while let Some(text) = next {
        let (word, after) = text.split_at(word_end(text));
        if !is_value(word) {
            break;
        }
        let remark = if has_remarks && after.starts_with(" (") { after.find(')') } else { None };
        let (item, after) = text.split_at(word.len() + remark.map_or(0, |end| end + 1));
        items.push(item);
        rest = after;
        next = after.strip_prefix(", ");
    }
    (items, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_groups_are_folded() {
        let entries = ["a 1", "b 1", "a 2", "c", "b 2", "a 3"];
        let shown = alike(&entries, 2, |text| wording(text));
        let shown: Vec<_> = shown.iter().map(|(text, folded)| (**text, folded.len())).collect();
        assert_eq!(shown, [("a 1", 2), ("b 1", 0), ("c", 0), ("b 2", 0)]);
    }

    #[test]
    fn folded_texts_are_named_by_what_differs() {
        let of_ports = more_like("port 80 is closed", ["port 81 is closed", "port 82 is closed"].into_iter());
        assert_eq!(of_ports, "and 2 more like this, for 81 and 82");
        assert_eq!(more_like("rtb-0a, 3 s", ["rtb-0b, 4 s"].into_iter()), "and 1 more like this, for rtb-0b");
    }

    #[test]
    fn long_lists_are_shortened() {
        let list = |count, remark: &str| {
            (0..count).map(|n| format!("rtb-{n}{remark}")).collect::<Vec<_>>().join(", ")
        };
        for remark in ["", " (3 s ago)"] {
            let text = format!("allowed on {} (ports: {}, declared)", list(250, remark), list(20, ""));
            let short = format!(
                "allowed on {} and 242 more (ports: {} and 12 more, declared)",
                list(8, remark),
                list(8, "")
            );
            assert_eq!(lists(&text), short);
        }
        for kept in [list(12, ""), format!("on {} and 84 more, für alle", list(60, ""))] {
            assert_eq!(lists(&kept), kept);
        }
    }
}
