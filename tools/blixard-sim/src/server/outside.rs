//! A simulated server's environment: clock, random numbers, free disk space and no consoles.

use async_trait::async_trait;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_core::ports::{Clock, Entropy};
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_model::NodeId;
use blixard_server::{ConsoleAccess, Disk};
use tonic::Status;
use tonic::transport::Channel;

use crate::rng::SeededRng;
use crate::wall_clocks::WallClocks;

/// The wall-clock time at which the simulation begins.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// Uses the simulation's clock and seeded random numbers.
#[derive(Debug)]
pub(super) struct Outside {
    pub(super) rng: SeededRng,
    pub(super) node: NodeId,
    pub(super) wall_clocks: WallClocks,
}

fn elapsed() -> u64 {
    u64::try_from(turmoil::sim_elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

impl Clock for Outside {
    fn wall(&self) -> UnixMillis {
        UnixMillis((EPOCH_MS + elapsed()).saturating_add_signed(self.wall_clocks.ahead_ms(self.node)))
    }

    fn boot(&self) -> BootMillis {
        BootMillis(elapsed())
    }

    fn raw(&self) -> RawMillis {
        RawMillis(elapsed())
    }
}

impl Entropy for Outside {
    fn id(&self) -> [u8; 16] {
        (u128::from(self.rng.number()) << 64 | u128::from(self.rng.number())).to_be_bytes()
    }
}

impl Disk for Outside {
    fn free_bytes(&self) -> u64 {
        1 << 30
    }
}

/// Console access that always fails.
pub(super) struct NoConsoles;

#[async_trait]
impl ConsoleAccess for NoConsoles {
    async fn of(&self, _: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        Err(Status::unavailable("the simulation has no consoles"))
    }
}
