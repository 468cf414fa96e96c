// What a user types is read as it was meant, or refused.

import assert from "node:assert/strict";
import { run } from "./browser.mjs";

await run(async ({ page, context, api, open, follow, see, seeAll, click, fill, choose, row, dialog, submit, assertResults }) => {
  const devTools = await context.newCDPSession(page);
  async function moveTo(timezoneId) {
    await devTools.send("Emulation.setTimezoneOverride", { timezoneId });
    await page.reload();
  }
  async function assertRefused(verb, message) {
    await click(verb, dialog);
    await see(message, dialog.getByRole("alert"));
  }

  await open("topics");
  await moveTo("America/New_York");
  await assertResults("units.js", "parseSetting", [
    [["corelog.retry.backoff.ms", " 100 "], "100"],
    [["retention.ms", "86,400s"], null],
    [["retention.ms", "86.400s"], null],
    [["retention.ms", "86 400s"], null],
    [["retention.ms", "0.250s"], "250"],
    [["retention.ms", "0.0000001s"], null],
    [["retention.bytes", "500.000"], null],
    [["retention.bytes", "500,000"], null],
    [["retention.bytes", "1.500MB"], null],
    [["retention.bytes", "1.5MB"], "1500000"],
    [["retention.bytes", "0.5"], null],
  ]);
  await assertResults("units.js", "parseTime", [
    [["2026-01-31"], Date.UTC(2026, 0, 31, 5)],
    [["2026-07-31 12:00:05"], Date.UTC(2026, 6, 31, 16, 0, 5)],
    [["2026-01-31T12:00Z"], Date.UTC(2026, 0, 31, 12)],
    [["2026-01-31 12:00 +05:30"], Date.UTC(2026, 0, 31, 6, 30)],
    // The clocks skip the first of these times and repeat the second.
    [["2026-03-08 02:30"], null],
    [["2026-11-01 01:30"], null],
    [["2026-11-01 01:30-05:00"], Date.UTC(2026, 10, 1, 6, 30)],
    [["2026-11-01 02:30"], Date.UTC(2026, 10, 1, 7, 30)],
    [["2026-01-31 12:00 PM"], null],
    [["01/02/2026"], null],
  ]);

  await click("Create topic");
  await fill("Name", "orders ");
  await see("keeps key order", dialog);
  await choose("Order", "none");
  await see("later ones proceed", dialog);
  await choose("Order", "key");
  await see("later ones of its key wait", dialog);
  await fill("Partitions", "1.000");
  await assertRefused("Create", "without separators");
  await fill("Partitions", "2");
  await fill("Settings, one per line", "corelog.order=none");
  await assertRefused("Create", "The order is key");
  await fill("Settings, one per line", "corelog.retry.backoff.ms=100");
  await submit("Create");
  const { partitions, settings } = await api("GET", "topics/orders");
  assert.deepEqual([partitions, settings["corelog.order"], settings["corelog.retry.backoff.ms"]], [2, "key", "100"]);

  // A key is data, so its spaces are kept and shown.
  await follow("Publish");
  await fill("Key", "alice ");
  await see("has a space at an end");
  await fill("Partition", "1.000");
  await click("Publish");
  await see("without separators");
  await fill("Partition", "");
  await click("Publish");
  await see("Stored at");
  await follow("Messages");
  assert.equal(await page.locator('td[data-label="Key"] .space').textContent(), " ");

  await api("POST", "groups/billing/offsets:reset", { topic: "orders", to: "earliest" });
  await open("group", { group: "billing", tab: "reset" });
  await fill("Partitions", "1,000");
  await click("Preview");
  await see("Expected partitions such as");

  // Noon in New York is 17:00 UTC, and the URL keeps that meaning in Tokyo.
  await api("POST", "topics", { name: "events", partitions: 1 });
  const messages = [4, 16, 18].map((hour) => ({ payload: `at ${hour}`, created_at_ms: Date.UTC(2026, 0, 31, hour) }));
  await api("POST", "topics/events/messages:publish", { messages });
  await open("topic", { topic: "events", tab: "search" });
  await fill("From", "2026-01-31 12:00");
  await click("Search");
  await seeAll("td.preview", ["at 18"]);
  await moveTo("Asia/Tokyo");
  await see("Complete");
  await seeAll("td.preview", ["at 18"]);
  await open("topic", { topic: "events", tab: "search", to: "2026-02-01" });
  await see("in the URL has no zone");
  await click("Search");
  await seeAll("td.preview", ["at 4"]);

  await follow("Users");
  await click("Create user");
  await fill("Name", " alice ");
  await submit("Create");
  await follow("ACLs");
  await click("Create ACL");
  await fill("User", "alice ");
  await fill("Client IP address", " *");
  for (const [resource, message] of [
    ["orders*", "choose the pattern prefixed"],
    ["orders\u200b", "invisible character"],
    ["orders, events", "matches no topic"],
  ]) {
    await fill("Resource", resource);
    await assertRefused("Create", message);
  }
  await fill("Resource", "orders ");
  await submit("Create");
  const { acls } = await api("GET", "tenants/default/acls");
  assert.deepEqual(acls.map((acl) => [acl.user, acl.resource, acl.host]), [["alice", "orders", "*"]]);
  await api("POST", "tenants/default/acls", { acls: [{ ...acls[0], resource_type: "group", resource: "billing " }] });
  await row("group").locator(".space").waitFor();
});
