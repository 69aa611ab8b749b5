//! Tests of the usage monitor with a fake meter and paused time.

use std::collections::BTreeMap;

use blixard_api::v1::UsageSample;
use blixard_core::ports::meter::{GuestReading, VmReading, VolumeReading};
use blixard_core::ports::units::UnitManager as _;
use blixard_fakes::meter::FakeMeter;
use blixard_fakes::units::FakeUnits;
use futures_util::poll;
use tokio::time::advance;

use super::*;
use crate::metrics::testing::{BOOTED_AT_MS, Scraped, clock, web, web_unit};

async fn monitor() -> (Arc<UsageMonitor>, FakeMeter) {
    let (meter, systemd, clock) = (FakeMeter::default(), FakeUnits::new(), clock());
    systemd.adopt(web_unit(1, 0));
    let units = Arc::new(MeteredUnits::new(Arc::new(systemd), clock.clone()));
    units.observe().await.unwrap();
    set_busy_ms(&meter, 0);
    (Arc::new(UsageMonitor::new(Arc::new(meter.clone()), units, clock)), meter)
}

/// Sets the counters to their values after `ms` at the rates of [`busy`].
fn set_busy_ms(meter: &FakeMeter, ms: u64) {
    let reading = VmReading {
        cpu_micros: Some(500 * ms),
        memory_bytes: Some(4096),
        disk_read_bytes: None,
        disk_written_bytes: Some(ms),
        network_received_bytes: Some(2 * ms),
        network_sent_bytes: Some(3 * ms),
    };
    meter.update(|readings| {
        readings.vms = [(web(), reading)].into();
        readings.machine.cpu_micros = Some(1500 * ms);
    });
}

fn busy(uptime_ms: u64) -> UsageSample {
    UsageSample {
        at_ms: BOOTED_AT_MS + uptime_ms,
        cpu_cores: Some(0.5),
        memory_bytes: Some(4096),
        disk_read_bytes_per_second: None,
        disk_written_bytes_per_second: Some(1000),
        network_received_bytes_per_second: Some(2000),
        network_sent_bytes_per_second: Some(3000),
        ..UsageSample::default()
    }
}

#[tokio::test(start_paused = true)]
async fn first_call_has_rates() {
    let (monitor, meter) = monitor().await;
    let mut call = Box::pin(monitor.current());
    assert!(poll!(&mut call).is_pending());
    set_busy_ms(&meter, 250);
    let response = call.await;
    assert_eq!(response.vms["shop/web"], busy(250));
    assert_eq!(response.host, Some(UsageSample { cpu_cores: Some(1.5), memory_bytes: None, ..busy(250) }));
}

#[tokio::test(start_paused = true)]
async fn rates_cover_only_a_recent_interval() {
    let (monitor, meter) = monitor().await;
    let first = monitor.current().await;
    set_busy_ms(&meter, 2000);
    assert_eq!(monitor.current().await, first);
    advance(Duration::from_secs(2)).await;
    assert_eq!(monitor.current().await.vms["shop/web"], busy(2250));
    set_busy_ms(&meter, 30_000);
    advance(Duration::from_secs(50)).await;
    assert_eq!(monitor.current().await.vms["shop/web"].cpu_cores, Some(0.0));
}

#[tokio::test(start_paused = true)]
async fn reset_counter_has_no_rate() {
    let (monitor, meter) = monitor().await;
    set_busy_ms(&meter, 9000);
    monitor.current().await;
    set_busy_ms(&meter, 10);
    advance(Duration::from_secs(2)).await;
    let sample = monitor.current().await.vms["shop/web"];
    assert_eq!((sample.cpu_cores, sample.memory_bytes), (None, Some(4096)));
}

#[tokio::test(start_paused = true)]
async fn history_is_recorded_without_callers() {
    let (monitor, meter) = monitor().await;
    let mut recording = Box::pin(monitor.clone().run());
    for ms in [15_000, 30_000, 45_000] {
        assert!(poll!(&mut recording).is_pending());
        set_busy_ms(&meter, ms);
        advance(history::INTERVAL).await;
    }
    let of = |vm: &str| monitor.history(Request::new(UsageHistoryRequest { vm: vm.to_owned() }));
    assert_eq!(of("shop/web").await.unwrap().into_inner().samples, [busy(15_000), busy(30_000)]);
    assert_eq!(of("shop/db").await.unwrap().into_inner().samples, []);
    assert_eq!(of("../x").await.unwrap_err().code(), tonic::Code::InvalidArgument);
}

#[tokio::test(start_paused = true)]
async fn scrape_has_only_measured_counters() {
    let (monitor, meter) = monitor().await;
    set_busy_ms(&meter, 3000);
    let scraped = Scraped::of(monitor.collect().await);
    assert_eq!(scraped.get("vm_cpu_seconds_total{tenant=shop,vm=web}"), Some(1.5));
    assert_eq!(scraped.get("vm_network_bytes_total{tenant=shop,vm=web,direction=transmit}"), Some(9000.0));
    assert_eq!(scraped.get("vm_io_bytes_total{tenant=shop,vm=web,direction=write}"), Some(3000.0));
    assert_eq!(scraped.get("vm_io_bytes_total{tenant=shop,vm=web,direction=read}"), None);
}

struct OneGuest;

impl GuestMeter for OneGuest {
    fn read(&self) -> BTreeMap<VmId, GuestReading> {
        let volumes =
            [("data".parse().unwrap(), VolumeReading { used_bytes: 9, available_bytes: 1, inodes: None })]
                .into();
        [(web(), GuestReading { memory_used_bytes: 57, load_hundredths: 150, volumes })].into()
    }
}

#[tokio::test(start_paused = true)]
async fn guest_figures_are_in_response_and_scrape() {
    let (monitor, _) = monitor().await;
    monitor.add_guests(Arc::new(OneGuest));
    let (response, scraped) = (monitor.current().await, Scraped::of(monitor.collect().await));
    let sample = response.vms["shop/web"];
    assert_eq!((sample.guest_memory_used_bytes, sample.guest_load), (Some(57), Some(1.5)));
    assert_eq!((response.volumes[0].volume.as_str(), response.volumes[0].used_bytes), ("shop/web:data", 9));
    assert_eq!(scraped.get("vm_guest_load1{tenant=shop,vm=web}"), Some(1.5));
    assert_eq!(scraped.get("vm_volume_available_bytes{tenant=shop,vm=web,volume=data}"), Some(1.0));
}
