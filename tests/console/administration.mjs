// Changes settings, users, ACLs and quotas, sorts tables, and looks at drives and rebalances.

import assert from "node:assert/strict";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, send, open, follow, see, seeAll, click, fill, choose, row, dialog, submit, assertResults }) => {
  /** Also waits until the row has the text `shown`, because the change reorders the table. */
  async function change(name, value, shown = value ?? /^(default|startup)$/) {
    await click(`Change ${name}`);
    await (value === null ? dialog.getByRole("checkbox").check() : fill("Value", value));
    await submit("Save");
    await see(shown, row(name));
  }

  await open("topics");
  await assertResults("units.js", "parseSetting", [
    [["retention.ms", "1h30m"], "5400000"],
    [["retention.ms", "1.1s"], "1100"],
    [["retention.ms", "-1"], "-1"],
    [["retention.ms", "9223372036854775807ms"], "9223372036854775807"],
    [["retention.ms", "7"], "7"],
    [["retention.ms", "+7"], null],
    [["retention.ms", "0"], "0"],
    [["retention.bytes", "7"], "7"],
    [["retention.ms", "500us"], null],
    [["retention.ms", "1h30"], null],
    [["retention.ms", "1M"], null],
    [["retention.ms", "1GiB"], null],
    [["retention.bytes", "7d"], null],
    [["retention.bytes", "7.68TB"], "7680000000000"],
    [["stored_bytes", "64 KiB"], "65536"],
    [["busy_poll_us", "1ms"], "1000"],
    [["zone", "1d"], "1d"],
  ]);
  await assertResults("units.js", "parseTime", [
    [["1970-01-01T01:00:00.5+01:00"], 500],
    [["2026-02-30"], null],
    [["12"], null],
  ]);
  const behind = { lag_records: 900, lag_ms: 60_000 };
  await assertResults("views/groups.js", "catchUp", [
    [[{ lag_records: null }], "unknown"],
    [[{ lag_records: 0 }], "caught up"],
    [[{ ...behind, lag_ms: 5_000, net_records_per_s: -1 }], "keeping up"],
    [[behind], "measuring…"],
    [[{ ...behind, net_records_per_s: 5, catch_up_ms: 180_000 }], "3 min"],
    [[{ ...behind, net_records_per_s: 0 }], "not catching up"],
    [[{ ...behind, net_records_per_s: -5 }], "falling behind"],
  ]);

  const settings = async () => (await api("GET", "topics/orders")).settings;
  await click("Create topic");
  await fill("Name", "orders");
  await fill("Settings, one per line", "retention.ms=7d");
  await submit("Create");
  await follow("Settings");
  await see("7d", row("retention.ms"));
  assert.equal((await settings())["retention.ms"], "604800000");
  await click("Change retention.ms");
  await fill("Value", "2 fortnights");
  await click("Save");
  await see("Expected a duration", dialog);
  await fill("Value", "36h");
  await submit("Save");
  await change("retention.bytes", "1GiB");
  await change("retention.bytes", null);
  await click("Change compression.type");
  await dialog.getByRole("combobox").selectOption("zstd");
  await submit("Save");
  assert.deepEqual(await settings(), { "compression.type": "zstd", "retention.ms": "129600000" });

  // The group with the largest lag is on the second page until the table is sorted.
  const publish = () => api("POST", "topics/orders/messages:publish", { messages: Array(50).fill({ payload: "x" }) });
  await publish();
  await api("POST", "topics", { name: "audit", partitions: 2 });
  const commit = (letter) => ({ topic: "orders", offsets: [{ partition: 0, offset: letter === "z" ? 0 : 50 }] });
  const letters = [..."abcdefghijklmnopqrstz"];
  await Promise.all(letters.map((letter) => api("POST", `groups/group-${letter}/offsets:commit`, commit(letter))));
  await click("Change retention.ms");
  await fill("Value", "0");
  await click("Save");
  await see("deletes up to 50 messages", dialog);
  await see("group group-z has not processed 50 of them", dialog);
  assert.equal((await settings())["retention.ms"], "129600000");
  await click("Cancel", dialog);
  await see("Change retention.ms", dialog);
  await click("Cancel", dialog);
  await click("Change cleanup.policy");
  await choose("Value", "compact,delete");
  await click("Save");
  await fill("Type the name to confirm", "orders");
  await submit("Save and delete messages");
  await change("cleanup.policy", null);
  await follow("Topics");
  await seeAll("td:first-child", ["audit", "orders"]);
  await until("a rate", async () => (await publish()) && /[1-9][\d,]*\/s/.test(await row("orders").innerText()));
  await click("Size");
  await seeAll("td:first-child", ["orders", "audit"]);
  await click("Size");
  await seeAll("td:first-child", ["audit", "orders"]);
  await follow("18 more");
  await click("Lag");
  await seeAll("tr:first-child td:first-child", ["group-z"]);

  await api("POST", "groups/group-z/members:join", { topics: ["orders"], session_timeout_ms: 300_000 });
  await open("group", { group: "group-z", tab: "reset" });
  await see("would overwrite a reset");
  await click("Preview");
  await see("running members", page.getByRole("alert"));

  await follow("Cluster");
  await see("online", row((await api("GET", "cluster/drives")).drives[0].path));
  await follow("Settings");
  const scrubbing = async () =>
    (await api("GET", "cluster/config")).settings.find(({ name }) => name === "scrub_interval_ms");
  await change("scrub_interval_ms", "3d");
  assert.equal((await scrubbing()).value, "259200000");
  await change("scrub_interval_ms", null);
  assert.notEqual((await scrubbing()).source, "cluster");
  await click("Change log_level");
  await fill("Broker", "1");
  await fill("Value", "warn");
  await submit("Save");
  await see("broker 1: warn", row("log_level"));

  // One broker has nothing to move, so the progress is replaced.
  await follow("Rebalance");
  await click("Preview a rebalance");
  await see("No replica needs to move");
  const progress = { state: "running", total: { replicas: 40, bytes: 4096 }, done: { replicas: 12, bytes: 1024 } };
  const json = { ...(await api("GET", "cluster/rebalance")), ...progress };
  await page.route("**/v1/cluster/rebalance", (route) => route.fulfill({ json }));
  await follow("Overview");
  await follow("rebalance");
  await see("25%");
  await see("12 of 40");
  await click("Cancel rebalance…");
  await submit("Cancel rebalance");

  await api("POST", "tenants", { name: "shop" });
  await open("tenant", { tenant: "shop" });
  await row("burst_ms").waitFor();
  await change("stored_bytes", "10GB", "9.3 GiB");
  await change("burst_ms", "2s", "2 s");
  await change("stored_bytes", null, "no limit");
  assert.deepEqual(await api("GET", "tenants/shop/quotas"), { burst_ms: 2_000 });

  const password = "a long password";
  await follow("Users");
  await click("Create user");
  await fill("Name", "alice");
  await choose("Tenant", "shop");
  await fill("Password", password);
  await click("Create", dialog);
  await see("The passwords differ", dialog);
  await fill("Repeat the password", password);
  await submit("Create");
  await click("Change alice");
  await choose("Role", "admin");
  await submit("Save");
  const identity = await api("GET", "whoami", undefined, { authorization: `Basic ${btoa(`alice:${password}`)}` });
  assert.deepEqual([identity.tenant, identity.role], ["shop", "admin"]);

  const status = async () => (await send("GET", "whoami", undefined, { authorization: `Basic ${btoa(`alice:${password}`)}` })).status();
  await click("Change alice");
  await fill("Password", "the next password");
  await fill("Repeat the password", "the next password");
  await dialog.getByRole("checkbox").check();
  await submit("Save");
  await see("set, old one kept", row("alice"));
  assert.equal(await status(), 200);
  await click("Change alice");
  await dialog.getByRole("checkbox").check();
  await submit("Save");
  await until("the old password is revoked", async () => (await status()) === 401);

  const workload = "spiffe://example.org/a b";
  await click("Create user");
  await fill("Name", workload);
  await submit("Create");
  await click(`Delete ${workload}`);
  await submit("Delete user");
  assert.equal((await send("GET", `users/${encodeURIComponent(workload)}`)).status(), 404);

  // Deleting the rule with wildcards leaves the rule that they cover.
  const wildcard = { user: "*", resource_type: "topic", resource: "*", operation: "all" };
  await api("POST", "tenants/shop/acls", { acls: [wildcard] });
  await follow("ACLs");
  await choose("Tenant", "shop");
  await row("all").waitFor();
  await click("Create ACL");
  await fill("User", "alice");
  await fill("Resource", "orders");
  await choose("Operation", "write");
  await submit("Create");
  await row("alice").waitFor();
  await click("Delete…", row("all"));
  await submit("Delete ACL");
  const { acls } = await api("GET", "tenants/shop/acls");
  assert.deepEqual(acls.map((acl) => [acl.user, acl.operation, acl.resource]), [["alice", "write", "orders"]]);

  await follow("Users");
  await click("Delete alice");
  await submit("Delete user");
  assert.equal((await send("GET", "users/alice")).status(), 404);
});
