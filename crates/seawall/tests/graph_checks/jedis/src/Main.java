import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Objects;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.commands.ProtocolCommand;
import redis.clients.jedis.exceptions.JedisDataException;

/** Uses the graph through Jedis's pooled client and its single connection. The argument is the RESP port. */
public class Main {
  enum Graph implements ProtocolCommand {
    OBJ_ADD, OBJ_GET, OBJ_INCRBY, ASSOC_ADD, ASSOC_COUNT, ASSOC_RANGE, NOSUCH;

    @Override
    public byte[] getRaw() {
      return name().replace('_', '.').getBytes(StandardCharsets.US_ASCII);
    }
  }

  public static void main(String[] args) {
    int port = Integer.parseInt(args[0]);
    try (var pool = RedisClient.create("127.0.0.1", port); var single = new Jedis("127.0.0.1", port)) {
      String user = single.sendCommand(Graph.OBJ_ADD, "user", "FIELDS", "name", "Ann").toString();

      pipeline(pool, user);
      commit(pool, user);
      abort(pool, user, "RANGE", Graph.OBJ_INCRBY, user, "created", "-1", "MIN", "0");
      abort(pool, user, "EXECABORT", Graph.NOSUCH);

      single.watch(user);
      pool.sendCommand(Graph.OBJ_INCRBY, user, "created", "1");
      expect(addTen(single, user), null);
      single.watch(user);
      expect(addTen(single, user), List.of(11L));
    }
  }

  static void pipeline(RedisClient client, String user) {
    try (var pipeline = client.pipelined()) {
      pipeline.sendCommand(Graph.ASSOC_ADD, user, "follows", "5");
      var count = pipeline.sendCommand(Graph.ASSOC_COUNT, user, "follows");
      var missing = pipeline.sendCommand(Graph.OBJ_GET, "5");
      pipeline.sync();

      expect(count.get(), 1L);
      expect(missing.get(), null);
    }
  }

  static void commit(RedisClient client, String user) {
    try (var transaction = client.multi()) {
      var post = transaction.sendCommand(Graph.OBJ_ADD, "post", "FIELDS", "text", "Hello");
      transaction.sendCommand(Graph.ASSOC_ADD, user, "authored", "$1", "TIME", "7");
      transaction.exec();

      Object authors = client.sendCommand(Graph.ASSOC_RANGE, post.get().toString(), "authored_by", "0", "9");
      expect(authors, List.of(Long.parseLong(user), 7L));
    }
  }

  static void abort(RedisClient client, String user, String code, Graph failing, String... args) {
    try (var transaction = client.multi()) {
      transaction.sendCommand(Graph.ASSOC_ADD, user, "likes", "5");
      transaction.sendCommand(failing, args);
      throw new AssertionError("committed: " + transaction.exec());
    } catch (JedisDataException error) {
      expect(error.getMessage().split(" ")[0], code);
    }
    expect(client.sendCommand(Graph.ASSOC_COUNT, user, "likes"), 0L);
  }

  static List<Object> addTen(Jedis client, String user) {
    try (var transaction = client.multi()) {
      transaction.sendCommand(Graph.OBJ_INCRBY, user, "created", "10");
      return transaction.exec();
    }
  }

  static void expect(Object actual, Object expected) {
    if (!Objects.equals(actual, expected)) {
      throw new AssertionError("got " + actual + ", expected " + expected);
    }
  }
}
