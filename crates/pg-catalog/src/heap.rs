//! Finds a catalog's file, and the tuples on its pages.

use crate::{half, number};
use ironpage_layout::Oid;

/// MaxHeapTuplesPerPage (access/htup_details.h). Postgres never puts more line pointers on a heap page.
const LINES_MAX: usize = 291;

/// The file of a mapped relation. `map` is a pg_filenode.map: a magic number, a count, and that many pairs of oid and file
/// (RelMapFile, relmapper.c). A relation that is not in the map has its own oid as its file.
pub fn mapped_file(map: &[u8], relation: Oid) -> Oid {
    let count = number(map, 4).unwrap_or(0) as usize;
    let pairs = map.get(8..).unwrap_or_default().as_chunks::<8>().0.iter().take(count);
    pairs.filter(|&pair| number(pair, 0) == Some(relation)).find_map(|pair| number(pair, 4)).unwrap_or(relation)
}

/// The tuples of a heap page. After the page's header, up to pd_lower, there is a line pointer of four bytes for each: 15 bits of
/// offset, 2 bits of state (1: used) and 15 bits of length (storage/itemid.h).
pub fn tuples(page: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lower = half(page, 12).map_or(0, usize::from);
    let lines =
        page.get(24..lower).unwrap_or_default().as_chunks::<4>().0.iter().take(LINES_MAX).filter_map(|line| number(line, 0));
    lines.filter(|line| line >> 15 & 3 == 1).filter_map(|line| {
        let (offset, length) = ((line & 0x7FFF) as usize, (line >> 17) as usize);
        page.get(offset..offset + length)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_used_line_pointers_within_the_page_give_tuples() {
        let mut page = vec![0; 8192];
        page[12] = 24 + 4 * 4;
        let lines = [(8189u32, 1, 3), (8189, 3, 3), (8189, 2, 0), (8189, 1, 4), (8190, 1, 2)];
        for (index, (offset, state, length)) in lines.into_iter().enumerate() {
            page[24 + 4 * index..][..4].copy_from_slice(&(offset | state << 15 | length << 17).to_le_bytes());
        }
        page[8189..].copy_from_slice(b"row");
        assert_eq!(tuples(&page).collect::<Vec<_>>(), [b"row"]);
    }

    #[test]
    fn a_map_counts_only_up_to_its_length() {
        let map = [0x59_2717, 1, 1260, 16400, 1262, 16401].map(u32::to_le_bytes).concat();
        assert_eq!((mapped_file(&map, 1260), mapped_file(&map, 1262), mapped_file(&[], 1260)), (16400, 1262, 1260));
    }
}
