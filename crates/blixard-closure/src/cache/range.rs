//! Parses HTTP byte ranges (RFC 9110, section 14). Only a single range is supported.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) from: u64,
    pub(super) length: u64,
}

/// The meaning of a `Range` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeRequest {
    /// The `Range` header is invalid or unsupported, so the whole body is sent.
    Whole,
    /// The request asks for a byte range within the response body.
    Part(Part),
    /// The requested byte range is outside the response body.
    Nothing,
}

pub(super) fn parse(range: &str, size: u64) -> RangeRequest {
    let Some((first, last)) = range.strip_prefix("bytes=").and_then(|range| range.split_once('-')) else {
        return RangeRequest::Whole;
    };
    let number =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u64>().ok());
    match (number(first).flatten(), number(last).flatten()) {
        (Some(first), _) if first >= size && is_open_or_number(last) => RangeRequest::Nothing,
        (Some(first), None) if last.is_empty() => part(first, size - first),
        (Some(first), Some(last)) if first <= last => part(first, last.min(size - 1) - first + 1),
        (None, Some(0)) if first.is_empty() => RangeRequest::Nothing,
        (None, Some(tail)) if first.is_empty() && size > 0 => part(size - tail.min(size), tail.min(size)),
        _ => RangeRequest::Whole,
    }
}

fn is_open_or_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn part(from: u64, length: u64) -> RangeRequest {
    RangeRequest::Part(Part { from, length })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_range_parses_and_others_are_ignored() {
        let cases = [
            ("bytes=0-", part(0, 100)),
            ("bytes=10-19", part(10, 10)),
            ("bytes=99-", part(99, 1)),
            ("bytes=90-1000", part(90, 10)),
            ("bytes=-10", part(90, 10)),
            ("bytes=-1000", part(0, 100)),
            ("bytes=100-", RangeRequest::Nothing),
            ("bytes=100-200", RangeRequest::Nothing),
            ("bytes=-0", RangeRequest::Nothing),
            ("bytes=5-4", RangeRequest::Whole),
            ("bytes=0-1,3-4", RangeRequest::Whole),
            ("bytes=a-b", RangeRequest::Whole),
            ("bytes=-", RangeRequest::Whole),
            ("lines=1-2", RangeRequest::Whole),
            ("", RangeRequest::Whole),
            ("bytes=99999999999999999999-", RangeRequest::Whole),
        ];
        for (range, wanted) in cases {
            assert_eq!(parse(range, 100), wanted, "{range:?}");
        }
    }
}
