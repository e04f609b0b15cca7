"""Transactions through redis-py's default pipeline and its retry helper. The argument is the graph's RESP port."""

import sys

import redis


def check(client: redis.Redis) -> None:
    pipe = client.pipeline()
    pipe.execute_command("OBJ.ADD", "user", "FIELDS", "name", "Ann")
    pipe.execute_command("OBJ.ADD", "post", "FIELDS", "author", "$1")
    pipe.execute_command("ASSOC.ADD", "$1", "authored", "$2", "TIME", 7)
    ann, post, _ = pipe.execute()
    assert client.execute_command("ASSOC.RANGE", post, "authored_by", 0, 10) == [ann, 7]

    # One fails when it runs, and one when it is queued.
    for failing, message in [(["OBJ.INCRBY", ann, "created", -1, "MIN", 0], "RANGE"), (["NOSUCH"], "unknown command")]:
        pipe.execute_command("ASSOC.ADD", ann, "likes", post)
        pipe.execute_command(*failing)
        try:
            outcome = pipe.execute()
        except redis.ResponseError as error:
            outcome = error
        assert message in str(outcome), outcome
        assert client.execute_command("ASSOC.COUNT", ann, "likes") == 0

    rival_writes = [1]

    def add_ten(watching: redis.client.Pipeline) -> None:
        amount = 10
        if rival_writes:
            client.execute_command("OBJ.INCRBY", ann, "created", rival_writes.pop())
            amount = 1000
        watching.multi()
        watching.execute_command("OBJ.INCRBY", ann, "created", amount)

    # Only the second attempt may commit.
    assert client.transaction(add_ten, ann) == [11]


for protocol in (2, 3):
    check(redis.Redis("127.0.0.1", int(sys.argv[1]), protocol=protocol))
print("transactions are atomic")
