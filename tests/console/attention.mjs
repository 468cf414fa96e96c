// The first page with trouble present, an operator's view of another tenant, and both at a phone's width.

import assert from "node:assert/strict";
import { run } from "./browser.mjs";

await run(async ({ page, api, open, follow, see, seeAll, choose, card, button }) => {
  await open("");
  await see("Nothing needs attention");
  await see("Cluster healthy");

  const password = "a-long-password";
  await api("POST", "tenants", { name: "shop", quotas: { partitions: 2 } });
  await api("POST", "users", { name: "alice", tenant: "shop", role: "admin", password });
  const asAlice = { authorization: `Basic ${btoa(`alice:${password}`)}` };
  for (const [group, headers] of [["ledger", {}], ["workers", asAlice]]) {
    const post = (path, body) => api("POST", path, body, headers);
    await post("topics", { name: "pay", partitions: 1, settings: { "corelog.order": "key" } });
    await post("topics/pay/messages:publish", { messages: Array(42).fill({ message_key: "account-13", payload: "x" }) });
    const { messages } = await post(`groups/${group}/messages:fetch`, { topic: "pay", lease_ms: 600_000, max_wait_ms: 20_000 });
    const failure = { error_class: "permanent", error: "the payload is not JSON, and this error is wider than a phone" };
    await post(`groups/${group}/messages:nack`, { receipts: [messages[0].receipt], ...failure });
  }
  await see("3 problems");
  assert.equal(await page.getByText("Cluster healthy").count(), 0);
  await see("partitions (2 of 2)", card("Needs attention"));

  const width = 375;
  await page.setViewportSize({ width, height: 700 });
  async function assertOnScreen(locator) {
    const box = await locator.first().boundingBox();
    assert(box.x >= 0 && box.x + box.width <= width, `${locator} is off the screen: ${JSON.stringify(box)}`);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width);
  }
  const lag = page.locator('td[data-label="Lag"]', { hasText: "42" });
  await follow("Group ledger");
  await assertOnScreen(button("Redrive…", card("Paused keys")));
  await assertOnScreen(button("Redrive…", card("Dead letters")));
  await assertOnScreen(page.getByRole("link", { name: "Reset offsets" }));
  await follow("Lag");
  await assertOnScreen(lag);

  // The operator sees the lag of another tenant, but neither its messages nor a way to change its group.
  await follow("Overview");
  await follow("Group workers");
  await see("Only users of the tenant");
  await assertOnScreen(lag);
  await seeAll(".tabs a", ["Lag", "Members"]);
  await seeAll(".page-header button", []);
  await follow("pay");
  await seeAll(".tabs a", ["Partitions", "Consumers", "Settings"]);
  await follow("Consumers");
  await see("workers", card("Consumers"));
  await follow("Groups");
  await choose("Tenant", "shop");
  await see("workers", card("Tenant shop"));
  await assertOnScreen(lag);
  await follow("Topics");
  await choose("Tenant", "shop");
  await see("workers", card("Tenant shop"));
});
