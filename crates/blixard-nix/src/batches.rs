//! Splits long argument lists, so that no command line exceeds the kernel's limit.

/// Bytes of arguments for one process. Linux allows 2 MiB for arguments and environment together when
/// the stack limit is the usual 8 MiB, and 128 KiB for one argument.
pub(crate) const ARGUMENT_BUDGET: usize = 96 * 1024;

/// Bytes that the kernel counts per command-line argument in addition to its text: the pointer and the NUL.
const ARGUMENT_OVERHEAD: usize = 9;

/// Splits `items` into consecutive batches that each fit on one command line. An oversized item gets its own batch.
pub(crate) fn batches<T>(items: &[T], text: impl Fn(&T) -> &str) -> Vec<&[T]> {
    let mut runs = Vec::new();
    let mut rest = items;
    while !rest.is_empty() {
        let mut used = 0;
        let fitting = rest.iter().take_while(|item| {
            used += text(item).len() + ARGUMENT_OVERHEAD;
            used <= ARGUMENT_BUDGET
        });
        let (run, next) = rest.split_at(fitting.count().max(1));
        runs.push(run);
        rest = next;
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_preserve_items_and_order() {
        let items: Vec<String> = (0..10_000).map(|number| format!("/nix/store/{number:060}")).collect();
        let runs = batches(&items, String::as_str);
        assert!(runs.len() > 1);
        assert_eq!(runs.concat(), items);
        for run in runs {
            let bytes: usize = run.iter().map(|item| item.len() + ARGUMENT_OVERHEAD).sum();
            assert!(bytes <= ARGUMENT_BUDGET, "{bytes}");
        }
    }

    #[test]
    fn oversized_item_gets_its_own_batch() {
        let huge = "x".repeat(ARGUMENT_BUDGET + 1);
        let items = ["a", huge.as_str(), "b"];
        assert_eq!(batches(&items, |item| item), [&["a"][..], &[huge.as_str()], &["b"]]);
    }

    #[test]
    fn empty_input_has_no_batches() {
        assert_eq!(batches::<&str>(&[], |item| item), Vec::<&[&str]>::new());
    }
}
