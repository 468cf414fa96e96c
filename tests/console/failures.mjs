// Dead letters in each status, corrections of their payloads, and groups that are in trouble.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, open, follow, see, click, fill, card, row, button, dialog, submit, deadLetter }) => {
  const payloads = ["BAD\r\nline2\r\n", "\ufeffa\r\n\nb\rc\nd\r\n", "skipped", "discarded", "left", "left"];
  const keys = payloads.map(() => randomUUID());
  await api("POST", "topics", { name: "pay", partitions: 1, settings: { "corelog.order": "key" } });
  await api("POST", "topics/pay/messages:publish", { messages: payloads.map((payload, index) => ({ message_key: keys[index], payload })) });
  await deadLetter("ledger", "pay", payloads.length);
  const letter = (index) => card("Dead letters").getByRole("row").filter({ hasText: keys[index] });
  const paused = (index) => card("Paused keys").getByRole("row").filter({ hasText: keys[index] });
  async function assertStatus(index, status) {
    await see(status, letter(index).locator(".badge"));
    assert.equal(await letter(index).getByRole("button", { name: /Redrive|Correct|Discard/ }).count(), 0);
  }

  // At 1280 px both tables fit, and in a narrower window their actions stay in view.
  await open("group", { group: "ledger", tab: "dead-letters" });
  await button("Correct…", letter(0)).waitFor();
  await paused(0).waitFor();
  for (const width of [900, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    for (const name of ["Paused keys", "Dead letters"]) {
      const table = card(name).locator(".table");
      const [frame, actions] = [await table.boundingBox(), await table.locator("td .actions").first().boundingBox()];
      assert(actions.x + actions.width <= frame.x + frame.width, `the actions of ${name} are out of view at ${width} px`);
      if (width === 1280) assert(await table.evaluate((it) => it.scrollWidth === it.clientWidth), `${name} scrolls`);
    }
  }

  async function assertCorrection(index, edit, expected) {
    await click("Correct…", letter(index));
    await edit(dialog.getByRole("textbox"));
    await submit("Redrive");
    const fetch = { topic: "pay", lease_ms: 600_000, max_wait_ms: 60_000 };
    const [{ payload, receipt }] = (await api("POST", "groups/ledger/messages:fetch", fetch)).messages;
    assert.equal(payload, expected);
    await api("POST", "groups/ledger/messages:ack", { receipts: [receipt] });
  }
  await assertCorrection(0, (field) => field.fill("GOOD\nline2\n"), "GOOD\r\nline2\r\n");
  async function editLines(field) {
    // This removes the first of two line endings that look alike, and then adds a line at the end.
    await field.focus();
    await field.evaluate((it) => it.setSelectionRange(3, 3));
    for (const key of ["Backspace", "Control+End", "e", "Enter"]) await page.keyboard.press(key);
  }
  await assertCorrection(1, editLines, "\ufeffa\nb\rc\nd\r\ne\r\n");

  await api("POST", "topics", { name: "logs", partitions: 1 });
  await api("POST", "topics/logs/messages:publish", { messages: Array(5).fill({ payload: "x" }) });
  for (const [group, offset] of [["late", 0], ["timely", 5]]) {
    await api("POST", `groups/${group}/offsets:commit`, { topic: "logs", offsets: [{ partition: 0, offset }] });
  }
  await api("POST", "topics/logs/messages:delete", { offsets: [{ partition: 0, offset: 3 }] });
  await api("PATCH", "groups/ledger/settings", { settings: { "corelog.paused": "true" } });
  await follow("Groups");
  await see(/^paused$/, row("ledger"));
  await see("3 messages lost", row("late"));
  await see("caught up", row("timely"));
  assert.equal(await row("timely").locator(".badge.bad, .badge.warning").count(), 0);
  await open("topic", { topic: "logs", tab: "consumers" });
  await see("3 messages lost", row("late"));
  await follow("Dead letters");
  await see(/^paused$/, row("ledger"));
  await api("PATCH", "groups/ledger/settings", { settings: { "corelog.paused": null } });

  // A command that is copied from the page passes the name of the group through a shell unchanged.
  const group = "a$(echo b)  `echo c` 'd'\u200b";
  const wordsOf = (command) =>
    execFileSync("bash", ["-c", `corelog() { printf '%s\\0' "$@"; }; ${command}`], { encoding: "utf8" }).split("\0");
  await api("POST", "topics", { name: "odd", partitions: 1, settings: { "corelog.order": "key" } });
  await api("POST", "topics/odd/messages:publish", { messages: [{ message_key: "k", payload: "x" }] });
  await deadLetter(group, "odd", 1);
  await open("topic", { topic: "odd", tab: "trace", key: "k" });
  const command = await page.locator(".command").first().innerText();
  assert(wordsOf(command).includes(group), command);
  // It would take a full drive to get this finding.
  const finding = { kind: "publishes_refused", severity: "critical", tenant: "default", group, topic: "odd", command };
  const findings = [{ ...finding, problem: "publishes are refused", remedy: `let the group's workers run, or run \`${command}\`` }];
  await page.route("**/v1/attention", (route) => route.fulfill({ json: { findings } }));
  await follow("Overview");
  assert.equal(await card("Needs attention").locator("code").innerText(), command);

  await open("group", { group: "ledger", tab: "dead-letters" });
  await assertStatus(0, "redriven");
  await click("Skip…", paused(2));
  await submit("Skip message");
  await assertStatus(2, "skipped");
  await click("Discard…", letter(3));
  await see("1 waiting dead letter", dialog);
  await submit("Discard");
  await assertStatus(3, "discarded");
  await paused(3).waitFor({ state: "detached" });

  await fill("Key", keys[2]);
  await click("Filter");
  await click("Redrive matching…");
  await see("would deliver nothing", dialog);
  assert(await button("Redrive", dialog).isDisabled());
  await click("Cancel", dialog);
  await api("POST", "groups/ledger/redrives", { topic: "pay", message_key: keys[2] });
  await see("nothing redriven", card("Redrives"));

  await fill("Key", "");
  await click("Filter");
  await click("Discard all…");
  await see("2 waiting dead letters", dialog);
  await submit("Discard");
  await until("no paused key", async () => (await api("GET", "groups/ledger/paused-keys?topic=pay")).paused.length === 0);
  await assertStatus(5, "discarded");
});
