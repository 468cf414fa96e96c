// `corelog dev --secure --demo`, as an operator, a tenant admin and a restricted user.

import assert from "node:assert/strict";
import { input, run, until } from "./browser.mjs";

await run(async ({ page, api, open, follow, see, seeAll, click, fill, card }) => {
  async function signIn(user, password) {
    await fill("User", user);
    await fill("Password", password);
    await click("Sign in");
  }
  /** Waits until each of the `count` series of the page's charts has shown a value above zero. */
  async function seeChartsMove(count) {
    // One broker replicates nothing, and collects publishes only under a heavy load.
    const series = page.locator(".chart figcaption span", { hasNotText: /replication|collection/ }).locator("b");
    await until(`${count} series`, async () => (await series.count()) === count);
    await Promise.all((await series.all()).map((value) => value.getByText(/[1-9]/).waitFor()));
  }
  await open("");
  await signIn("admin", "wrong");
  await page.getByRole("alert").waitFor();
  await signIn("admin", input.password);
  await see("Group demo-ledger", card("Needs attention"));
  await seeChartsMove(9);
  await follow("Tenants");
  await follow("demo-shop");
  await see("200/s", card("Quotas"));
  await follow("Groups");
  await follow("demo-analytics");
  await see("Catch-up time");
  await seeChartsMove(1);
  await follow("Dead letters");
  await follow("demo-ledger");
  await see("account-13", card("Paused keys"));
  await see("the payload is not JSON", card("Dead letters"));
  await open("topic", { topic: "demo-orders" });
  await seeChartsMove(1);
  // On a busy machine, the demo alone stays below the 100 kB/s that make its key hot.
  const messages = Array(5).fill({ message_key: "customer-42", payload: "x".repeat(100_000) });
  await until("the hot key", async () => {
    await api("POST", "topics/demo-orders/messages:publish", { messages });
    return card("Hot keys").getByText("customer-42").first().isVisible();
  });

  const password = "pässword:1";
  await api("POST", "users", { name: "alice", tenant: "demo-shop", role: "admin", password });
  await api("POST", "users", { name: "bob", tenant: "demo-shop", password });
  const acl = { user: "bob", resource_type: "topic", resource: "demo-clicks", operation: "read" };
  await api("POST", "tenants/demo-shop/acls", { acls: [acl] });

  // Carol may consume, but may not read the dead-letter topic. Then she becomes a monitor.
  await api("POST", "users", { name: "carol", password });
  const onTopic = { ...acl, user: "carol", resource: "demo-payments" };
  const onGroup = { ...onTopic, resource_type: "group", resource: "demo-ledger" };
  await api("POST", "tenants/default/acls", { acls: [onTopic, onGroup] });
  await click("Sign out");
  await signIn("carol", password);
  await follow("Dead letters");
  await follow("demo-ledger");
  await see("Not permitted", card("Dead letters"));
  await see("Skip…", card("Paused keys"));
  await seeAll('button:has-text("Redrive…"), button:has-text("Redrive all"), .page-header button', []);
  await api("PATCH", "users/carol", { role: "monitor" });
  await follow("Cluster");
  await see("online", card("Drives"));
  await follow("Settings");
  await see("log_level", card("Settings"));
  await seeAll("td button", []);
  await open("topic", { topic: "demo-orders" });
  await seeAll(".tabs a", ["Partitions", "Consumers"]);

  await click("Sign out");
  await signIn("alice", password);
  await see("admin in demo-shop");
  await page.getByRole("alert").waitFor();
  await follow("Overview");
  await see("Only operators and monitors can see");
  await see("Tenant demo-shop", card("Throughput"));
  await see("Tenant demo-shop", card("Latency"));
  await follow("Topics");
  await see("demo-clicks");
  assert.doesNotMatch(await page.locator("main").innerText(), /demo-orders/);
  const views = ["Overview", "Topics", "Groups", "Dead letters"];
  await seeAll("aside nav a", [...views, "Tenants", "Users", "ACLs", "API reference"]);
  await follow("Users");
  await click("Change bob");
  await seeAll("dialog option", ["user", "admin"]);
  await click("Cancel");
  await open("tenant", { tenant: "demo-shop" });
  await see("200/s", card("Quotas"));
  await seeAll("td button", []);
  await open("tenant", { tenant: "default" });
  await see(/Not permitted|tenant.*exist/);

  // Reading messages needs no permission on a group.
  await click("Sign out");
  await signIn("bob", password);
  await see("user in demo-shop");
  await seeAll("aside nav a", [...views, "API reference"]);
  await follow("Topics");
  await see("demo-clicks");
  await seeAll(".page-header button", []);
  await open("tenants");
  await see("Not permitted");
  await open("topic", { topic: "demo-clicks", tab: "tail" });
  await see("GET /products/");
  await seeAll(".tabs a", ["Partitions", "Consumers", "Messages", "Search", "Trace", "Live tail"]);
  await seeAll(".page-header button", []);
  await open("topic", { topic: "demo-clicks", tab: "publish" });
  await see("Not permitted");

  // New rights appear without signing in again.
  const creation = { ...acl, operation: "create", pattern_type: "prefixed", resource: "bob-" };
  await api("POST", "tenants/demo-shop/acls", { acls: [creation, { ...acl, operation: "describe_configs" }] });
  await follow("Topics");
  await click("Create topic");
  await fill("Name", "other");
  await click("Create");
  await see("Not permitted");
  await open("topic", { topic: "demo-clicks", tab: "settings" });
  await see("retention.ms", card("Settings"));
  await seeAll("td button", []);

  await api("DELETE", "users/bob");
  await see("Your credentials are no longer valid");
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0);
});
