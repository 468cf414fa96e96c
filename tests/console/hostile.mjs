// Names and messages that try to run code, break the layout, stall the page or redirect a request.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { run, until } from "./browser.mjs";

const MARKUP = `"><img src=//example.invalid/x onerror=alert(1)><script>alert(2)</script>`;

await run(async ({ page, api, open, follow, see, click, fill, card, dialog }) => {
  async function assertHarmless() {
    assert.equal(await page.locator("main img, main script").count(), 0);
    assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "the page is too wide");
    assert.doesNotMatch(await page.locator("main").innerText(), /[\u202e\u001b]/);
  }

  const topic = "constructor";
  const large = Buffer.alloc(3 << 20, "large\xff", "latin1");
  await api("POST", "topics", { name: topic, settings: { "corelog.order": "key", "corelog.inline.max.bytes": "262144" } });
  await api("POST", "topics", { name: "w".repeat(249) });
  const messages = [
    { message_key: MARKUP.repeat(10), payload: MARKUP, message_id: MARKUP, headers: { [MARKUP]: MARKUP } },
    { message_key_base64: "/wA=", payload_base64: "/wABAg==" },
    { message_key: "\u202etxt.exe", payload: "\u001b[2J\u202eevil" },
    { payload: "x".repeat(250_000), created_at_ms: 0 },
    { payload: "[".repeat(3_000) + "]".repeat(3_000) },
    { message_key: "", payload: null },
  ];
  await api("POST", `topics/${topic}/messages:publish`, { messages });
  await api("POST", `topics/${topic}/messages:publish`, large, { "content-type": "application/octet-stream" });

  await open("topics");
  await see("w".repeat(100));
  await assertHarmless();
  await follow(topic);
  await follow("Messages");
  const details = [
    MARKUP,
    "ff 00 01 02",
    "\\u{1b}[2J\\u{202e}evil",
    "Only the beginning",
    "[]",
    "tombstone",
    "SHA-256",
  ];
  for (const [offset, text] of details.entries()) {
    await click(`Open offset ${offset} of partition 0`);
    await see(text, dialog);
    await assertHarmless();
    const expected = { 1: Buffer.from([255, 0, 1, 2]), 6: large }[offset];
    if (expected) {
      const [download] = await Promise.all([page.waitForEvent("download"), click("Download payload")]);
      assert(expected.equals(await readFile(await download.path())));
    }
    await click("Close", dialog);
  }

  // The list of paused keys truncates this key, but a skip needs all of it.
  const group = `${MARKUP}/../?a=%2F&b#\u202e`;
  const groupPath = `groups/${encodeURIComponent(group)}`;
  const fetch = { topic, lease_ms: 600_000, max_messages: 1, max_wait_ms: 60_000 };
  const [{ receipt }] = (await api("POST", `${groupPath}/messages:fetch`, fetch)).messages;
  await api("POST", `${groupPath}/messages:nack`, { receipts: [receipt], error_class: "permanent", error: MARKUP });
  await follow("Dead letters");
  await page.getByRole("link", { name: MARKUP }).click();
  await see(MARKUP, card("Dead letters"));
  await see(MARKUP, card("Paused keys"));
  await assertHarmless();
  await click("Skip…");
  await click("Skip message", dialog);
  await see("No key is paused");

  // A browser would resolve the path of this group to that of another resource.
  await open("group", { group: ".." });
  await see("A browser cannot address");
  await open("topic", { topic: MARKUP });
  await page.getByRole("alert").waitFor();
  await assertHarmless();

  // No real partition reaches offsets that a JavaScript number cannot hold, so the responses are changed.
  const requests = [];
  await page.route(`**/v1/topics/${topic}`, async (route) => {
    const text = await (await route.fetch()).text();
    await route.fulfill({ body: text.replace('"high_watermark":7', '"high_watermark":9007199254740995') });
  });
  await page.route("**/messages:read", (route) => {
    requests.push(route.request().postData());
    const message = '{"partition":0,"offset":9007199254740993,"timestamp_ms":9000000000000000001,"headers":[]}';
    return route.fulfill({
      body: `{"messages":[${message}],"next_offsets":[{"offset":9007199254740994}],"errors":[]}`,
    });
  });
  await open("topic", { topic, tab: "messages" });
  await fill("Partition", "0");
  await fill("From offset", "9007199254740993");
  await click("Show");
  await see("high watermark 9007199254740995");
  await click("Open offset 9007199254740993 of partition 0");
  await until("the exact offset", () => requests.some((body) => body.includes('"offset":9007199254740993}')));
  await page.unrouteAll({ behavior: "ignoreErrors" });
});
