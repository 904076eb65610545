//! All agents are replaced, one node after the other, while applications look up keys through the
//! Service.

use anyhow::Result;
use slotmesh_e2e::real_nodes::Fixture;

const PER_SECOND: u32 = 50;

pub async fn run(fixture: &mut Fixture) -> Result<()> {
    let look_ups = fixture.look_ups(PER_SECOND).await?;
    let seconds = fixture.roll_out().await?;
    let tally = look_ups.stop().await?;
    println!("  replaced after {seconds:.1} s: {tally}");
    tally.ensure_served()
}
