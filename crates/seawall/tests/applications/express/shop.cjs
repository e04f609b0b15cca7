// Has no signal handler. The file `version` names the release, or its fault.
const express = require("express");
const version = require("fs").readFileSync("version", "utf8");

console.log(`starting ${version}`);
if (version === "crash") throw new Error("no database");

const app = express();
app.get("/health", (_, response) => response.send("ok"));
app.get("/", (_, response) => response.status(version === "errors" ? 500 : 200).send(version));
app.post("/order", express.text({ type: "*/*" }), (request, response) => setTimeout(() => response.send(request.body), 10_000));
app.listen(process.env.PORT, "127.0.0.1", (error) => {
  if (error) throw error;
  if (version === "hang") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
});
