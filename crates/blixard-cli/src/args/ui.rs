//! Arguments of `blixard ui`.

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  blixard ui\n  blixard ui --context office --port 7480 --no-open")]
pub(crate) struct UiArgs {
    /// Port to listen on, at 127.0.0.1. By default, the system picks a free one.
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
    /// Print the link without opening a browser.
    #[arg(long)]
    pub(crate) no_open: bool,
}
