//! The Rust sample of `docs/connect.md`. A test compares the rest of this file with the page.

use holdfast_client::{Client, Result};

pub async fn greet(endpoints: &[&str]) -> Result<()> {
    let builder = Client::builder().endpoints(endpoints).zone("zone-a");
    let client = builder.connect().await?;
    client.put("greeting", "hello from Rust").await?;
    println!("{:?}", client.get("greeting").first().await?);
    Ok(())
}
