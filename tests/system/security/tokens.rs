//! Bearer tokens: validation, expiry, re-authentication and key rotation.

use corelog_harness::network::Isolation;
use corelog_steps::security::shop::{self, Shop};
use serde_json::json;

use super::Setup;
use crate::console::run_scenario;

#[test]
#[ignore = "requires Chromium"]
fn console_accepts_a_token() {
    let _isolation = Isolation::enter().unwrap();
    let shop = Shop::start(Setup::standalone());
    shop.secured.create_topic("alice", "orders", 1);
    let url = format!("https://{}", shop.secured.broker(0).http_address());
    let token = shop::token("alice", 3_600);
    run_scenario("token", &json!({ "url": url, "token": token }));
}
