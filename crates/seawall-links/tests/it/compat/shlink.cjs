// Shlink's own SDK against the links of `Fixture`. Arguments: the server's URL and a key.

const assert = require("node:assert/strict");
const { dirname, join } = require("node:path");

async function main() {
  // The package has ES modules only, which NODE_PATH does not reach.
  const root = dirname(require.resolve("@shlinkio/shlink-js-sdk/package.json"));
  const { ShlinkApiClient } = await import(join(root, "dist/index.js"));
  const { FetchHttpClient } = await import(join(root, "dist/fetch.js"));
  const { ErrorType } = await import(join(root, "dist/api-contract.js"));

  const [baseUrl, apiKey] = process.argv.slice(2);
  const client = new ShlinkApiClient(new FetchHttpClient(), { baseUrl, apiKey });
  assert.equal((await client.health()).status, "pass");
  await lists(client);
  await statistics(client, ErrorType);
  await creates(client, ErrorType);

  const unknown = new ShlinkApiClient(new FetchHttpClient(), { baseUrl, apiKey: "wrong" });
  await assert.rejects(unknown.listShortUrls(), { type: ErrorType.INVALID_API_KEY, status: 401 });
}

async function lists(client) {
  for (const [parameters, expected, total] of [
    [{}, "spring autumn winter", 3],
    [{ itemsPerPage: 2, page: "2" }, "winter", 3],
    [{ itemsPerPage: -1, orderBy: { field: "shortCode", dir: "ASC" } }, "autumn spring winter", 3],
    [{ tags: ["sale", "print"] }, "spring autumn", 2],
    [{ tags: ["sale", "print"], tagsMode: "all" }, "spring", 1],
    [{ domain: "DEFAULT" }, "spring winter", 2],
    [{ searchTerm: "autumn" }, "autumn", 1],
    [{ endDate: "2020-01-01T00:00:00+01:00" }, "", 0],
  ]) {
    const page = await client.listShortUrls({ orderBy: { field: "visits", dir: "DESC" }, ...parameters });
    assert.deepEqual([page.data.map((link) => link.shortCode).join(" "), page.pagination.totalItems], [expected, total]);
  }
  assert.deepEqual((await client.listDomains()).data.map(({ domain }) => domain), ["go.example", "brand.example"]);
}

async function statistics(client, ErrorType) {
  assert.equal((await client.getVisitsOverview()).nonOrphanVisits.total, 5);
  assert.equal((await client.getShortUrl({ shortCode: "autumn", domain: "brand.example" })).visitsSummary.total, 2);
  assert.deepEqual((await client.listTags()).data, ["print", "sale"]);
  assert.deepEqual((await client.tagsStats()).data.map((tag) => [tag.shortUrlsCount, tag.visitsSummary.total]), [[1, 3], [2, 5]]);

  for (const [page, count] of [
    [await client.getShortUrlVisits({ shortCode: "spring" }), 3],
    [await client.getShortUrlVisits({ shortCode: "spring" }, { startDate: "2090-01-01T00:00:00Z" }), 0],
    [await client.getTagVisits("print"), 3],
    [await client.getDomainVisits("brand.example"), 2],
    [await client.getNonOrphanVisits({ itemsPerPage: 4, page: 2 }), 1],
  ]) {
    const visits = page.data.map((visit) => `${visit.referer} ${visit.visitLocation.countryCode}`);
    assert.deepEqual(visits, Array(count).fill("https://news.example/ DE"));
  }
  await assert.rejects(client.getTagVisits("none"), { type: ErrorType.TAG_NOT_FOUND });
}

async function creates(client, ErrorType) {
  const longUrl = "https://example.org/new?a=1";
  const meta = { validSince: null, validUntil: "2090-01-01T00:00:00+00:00", maxVisits: 5 };
  const limited = await client.createShortUrl({ longUrl, customSlug: "sale/café", ...meta });
  assert.deepEqual([limited.meta, limited.forwardQuery], [meta, true]);
  assert.deepEqual(await client.getShortUrl({ shortCode: "sale/café" }), limited);

  const plain = await client.createShortUrl({ longUrl, findIfExists: true });
  assert.notEqual(plain.shortCode, limited.shortCode);
  assert.deepEqual(await client.createShortUrl({ longUrl, findIfExists: true }), plain);

  for (const [fields, error] of [
    [{ customSlug: "spring" }, { type: ErrorType.INVALID_SLUG, status: 400 }],
    [{ longUrl: "none" }, { type: ErrorType.INVALID_ARGUMENT, invalidElements: ["longUrl"] }],
    [{ validUntil: "soon" }, { invalidElements: ["validUntil"] }],
    [{ crawlable: true }, { invalidElements: ["crawlable"] }],
  ]) {
    await assert.rejects(client.createShortUrl({ longUrl, ...fields }), error);
  }
  await assert.rejects(client.getShortUrl({ shortCode: "none" }), { type: ErrorType.INVALID_SHORTCODE });
  await assert.rejects(client.deleteShortUrl({ shortCode: "spring" }), { status: 405 });
  assert.equal((await client.listShortUrls()).pagination.totalItems, 5);
}

main();
