// Uses the graph through a JavaScript Redis client. Usage: redis_js.cjs PACKAGE PORT

const assert = require("node:assert/strict");

const [library, port] = [process.argv[2], Number(process.argv[3])];

/** Connects with the library's defaults. ioredis gets its first command before the connection is ready. */
async function connect() {
  if (library === "redis") {
    const client = await require("redis").createClient({ socket: { host: "127.0.0.1", port } }).connect();
    return {
      call: (...words) => client.sendCommand(words.map(String)),
      transaction: (...words) => client.multi().addCommand(words).exec(),
      close: () => client.destroy(),
    };
  }
  const Redis = require(library);
  const client = new Redis(port, "127.0.0.1");
  if (library === "iovalkey") {
    // It sends no CLIENT SETINFO, so it has to opt in.
    await client.call("GRAPH.IDS", "STRING");
  }
  return {
    call: (...words) => client.call(...words),
    transaction: (...words) => client.multi().call(...words).exec(),
    close: () => client.disconnect(),
  };
}

/** A map as an object; RESP2 sends it as a flat array. */
function fields(reply) {
  if (!Array.isArray(reply)) return reply;
  return Object.fromEntries(reply.flatMap((name, i) => (i % 2 ? [] : [[name, reply[i + 1]]])));
}

async function main() {
  const { call, transaction, close } = await connect();
  const names = Array.from({ length: 20 }, (_, n) => `user ${n}`);
  const ids = await Promise.all(names.map((name) => call("OBJ.ADD", "user", "FIELDS", "name", name)));
  const users = await call("OBJ.MGET", ...ids);
  assert.deepEqual(users.map((user) => user && fields(user).name), names);

  const [ann, bob] = ids;
  const post = await call("OBJ.ADD", "post", "NEAR", ann, "FIELDS", "author", ann);
  assert.equal(fields(await call("OBJ.GET", post)).author, ann);
  assert.equal(await call("ASSOC.ADD", bob, "hides", post, "TIME", 7, "FIELDS", "author", ann), 1);
  assert.deepEqual(await call("ASSOC.RANGE", bob, "hides", 0, 10), [post, 7]);
  const [[id2, time, data]] = await call("ASSOC.GET", bob, "hides", post);
  assert.deepEqual([id2, time, fields(data).author], [post, 7, ann]);

  await transaction("ASSOC.ADD", ann, "follows", bob);
  assert.equal(await call("ASSOC.COUNT", ann, "follows"), 1);
  close();
  console.log("ids are exact");
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
