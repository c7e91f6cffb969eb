//! Cuts a page out of a whole list. Our API cannot search or sort, so Neon's lists are read completely.

use super::Result;
use super::request::Request;
use crate::error::Error;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

pub struct Paging {
    limit: usize,
    /// The id and the sort key of the previous page's last item.
    after: Option<(String, String)>,
    /// In lower case.
    search: String,
    pub is_descending: bool,
}

pub struct Page<T> {
    pub items: Vec<T>,
    /// `None` if there are no items.
    pub cursor: Option<String>,
    pub has_more: bool,
}

impl Paging {
    pub fn take(request: &mut Request, default_limit: usize) -> Result<Paging> {
        let decode = |cursor: String| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(cursor).ok()?).ok();
        let strange = || Error::invalid("the cursor does not come from this list");
        let after = request.parameter("cursor")?.map(|cursor| decode(cursor).ok_or_else(strange)).transpose()?;
        let limit = request.parameter("limit")?.map_or(default_limit, std::num::NonZero::get);
        let search = request.parameter::<String>("search")?.unwrap_or_default().to_lowercase();
        Ok(Paging { limit, after, search, is_descending: false })
    }

    pub fn matches(&self, names: &[&str]) -> bool {
        names.iter().any(|name| name.to_lowercase().contains(&self.search))
    }

    /// `place` gives an item's id and sort key. Items with the same key keep their order. If the cursor's item is gone, those
    /// with its key come again, which is better than missing one.
    pub fn cut<T>(&self, mut items: Vec<T>, place: impl Fn(&T) -> (&str, &str)) -> Page<T> {
        items.sort_by(|one, other| place(one).1.cmp(place(other).1));
        if self.is_descending {
            items.reverse();
        }
        if let Some((id, key)) = &self.after {
            let is_before =
                |item: &T| if self.is_descending { place(item).1 > key.as_str() } else { place(item).1 < key.as_str() };
            let last = items.iter().position(|item| place(item) == (id, key));
            items.drain(..last.map_or_else(|| items.partition_point(is_before), |last| last + 1));
        }
        let has_more = items.len() > self.limit;
        items.truncate(self.limit);
        let cursor = items.last().map(|last| URL_SAFE_NO_PAD.encode(serde_json::json!(place(last)).to_string()));
        Page { items, cursor, has_more }
    }
}

/// A sort key for a time of our API, whose fraction has no trailing zeros.
pub fn by_time(time: &str) -> &str {
    time.trim_end_matches('Z')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_goes_on_after_its_cursor_even_if_that_item_is_gone() {
        let ids = |is_descending, id: &str, key: &str| {
            let paging = Paging { limit: 2, after: Some((id.into(), key.into())), search: String::new(), is_descending };
            let page = paging.cut(vec![("z", "1"), ("y", "2"), ("x", "2"), ("w", "3")], |item| *item);
            (page.items.iter().map(|item| item.0).collect::<String>(), page.has_more)
        };
        assert_eq!(ids(false, "z", "1"), ("yx".into(), true));
        assert_eq!(ids(false, "y", "2"), ("xw".into(), false));
        assert_eq!(ids(false, "gone", "3"), ("w".into(), false));
        assert_eq!(ids(true, "x", "2"), ("yz".into(), false));
        assert_eq!(ids(true, "gone", "2"), ("xy".into(), true));
    }
}
