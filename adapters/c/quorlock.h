/* Distributed locks on Redis and Valkey, for an event loop in C. examples/counter.c has such a loop.
 *
 * The caller reads and writes the sockets, and passes the time to each call. Two threads must not use a client at the
 * same time. `now` and `at` are in nanoseconds, and arguments that end in `_ms` are in milliseconds. Use one clock that is never
 * set and goes on while the machine is suspended, such as CLOCK_BOOTTIME. `now` must not go back between two calls, so
 * read it after you have locked your mutex. If it goes back by more than 100 ms, the client loses all its locks.
 *
 * A pointer may be NULL only where this file says so, or if its length is 0. The client keeps no pointer after a call. An id of a
 * lock or a connection may be 0.
 *
 * The client uses database 0, a majority as its quorum, the restart check `uptime`, a longest lease of 10 s, and fencing tokens.
 * These are the defaults of quorlock, and all other clients of the same keys must use them too. The client joins no fair queue.
 *
 * Create the client after fork(). A child must not use the client of its parent: both could hold the same lock.
 *
 * Build with `cargo build --release -p quorlock-c`. Link with target/release/libquorlock_c.a, or with
 * `-L target/release -lquorlock_c` for the shared library; then install that library, or set LD_LIBRARY_PATH. */
#ifndef QUORLOCK_H
#define QUORLOCK_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

struct quorlock;

/* What the caller must do next, or what has happened to a lock. */
enum quorlock_what {
    QUORLOCK_CONNECT,        /* connect to `node`; then call quorlock_connected or quorlock_disconnected with `conn` */
    QUORLOCK_DISCONNECT,     /* close `conn`, unless you have done so already; call nothing for it afterwards */
    QUORLOCK_WRITE,          /* call quorlock_write for `conn` */
    QUORLOCK_SLEEP,          /* wait for the sockets until `at` at most; then call quorlock_timeout */
    QUORLOCK_ACQUIRED,       /* `lock` is held until `at`, and is renewed; `token` is its fencing token */
    QUORLOCK_ACQUIRE_FAILED, /* `lock` was not granted, and `why` has the reason */
    QUORLOCK_LOST,           /* `lock` is lost at the time `at`: stop your work by then, and release the lock. `at` is at most
                              * 10 ms ahead, and may have passed. It is 0 if the lock has ended early, for example because
                              * its key was deleted */
    QUORLOCK_RELEASED,       /* `lock` was released, and `at` says how. UINT64_MAX: all is well, and no majority of nodes has
                              * the key any more. 0: the lock was lost before the release, so another client may have held it
                              * during your work; or the nodes have delayed the release until the lease had ended. Any other
                              * value: too few nodes have answered, and the key may stay until `at`. The client may miss a loss
                              * if a node is silent or a connection breaks */
    QUORLOCK_CLOSED,         /* after quorlock_close: all locks are released, or the time for that is over */
    QUORLOCK_OTHER           /* ignore this */
};

/* Why a lock was not granted. quorlock_problem says more about each node. */
enum quorlock_why {
    QUORLOCK_NO_FAILURE,  /* the output is not QUORLOCK_ACQUIRE_FAILED */
    QUORLOCK_CONTENDED,   /* another owner has the lock */
    QUORLOCK_DEADLINE,    /* the time was over before the nodes could show a reason, or the client has read the grant too late */
    QUORLOCK_UNREACHABLE, /* too few nodes have answered or may vote. A server does not vote in its first 10 to 11 s */
    QUORLOCK_REJECTED,    /* waiting does not help: too many nodes refuse the login, a permission or the key */
    QUORLOCK_CLOSING      /* you have called quorlock_close */
};

struct quorlock_output {
    enum quorlock_what what;
    uint32_t node;  /* the index of the node in the list, from 0 */
    uint64_t conn;  /* the id of a connection; never used twice */
    uint64_t lock;  /* the id that quorlock_acquire has returned */
    uint64_t token; /* rises each time a key is locked */
    uint64_t at;    /* UINT64_MAX: never */
    enum quorlock_why why;
};

/* Creates a client for `count` nodes, from 1 to 64. Their names are only labels for messages. They are UTF-8, and must
 * differ. `random` must be 24 new random bytes: clients with the same bytes could hold a lock at the same time. Returns NULL if
 * the configuration is not valid, or if the bytes do not look random. The nodes must be independent servers, not a Redis Cluster.
 * Start your loop at once: the 5 s that the client allows for connecting count from `now`. */
struct quorlock *quorlock_new(const char *const *names, size_t count, const uint8_t random[24], uint64_t now);
/* Frees a client, which may be NULL. This releases no lock: call quorlock_close first. */
void quorlock_free(struct quorlock *client);
/* Sets the user and the password for a node. Call it after quorlock_new for each node that needs a password, before the first
 * quorlock_poll. Call it again before a password expires: an open connection then logs in again at once, and ends if the server
 * refuses that. `user` may be NULL for the default user. Returns -1, and changes nothing, if there is no such node, if `password`
 * is NULL, or if a text is not UTF-8. Otherwise it returns 0. If so many servers refuse the login that no majority is left,
 * requests for locks fail at once. But a password may be changing, so requests go on waiting if a server refuses it within 30 s
 * after the end of its last working connection. After a refusal, a new password lets requests wait for the next connection. But
 * if the client is already connecting, requests may fail until that attempt ends. */
int quorlock_login(struct quorlock *client, uint64_t now, uint32_t node, const char *user, const char *password);

/* Returns what to do next. Call it until it returns QUORLOCK_SLEEP, and again after quorlock_login or any of the functions below.
 * Before you change data that a lock protects, compare the clock with `at` of the last QUORLOCK_SLEEP. If that time has passed,
 * the lock may be lost: call quorlock_timeout, and poll again. */
struct quorlock_output quorlock_poll(struct quorlock *client);

/* Says what is wrong with a node. The text is the first of these that applies:
 * 1. Why the node does not vote.
 * 2. The error with which it has refused a lock or a renewal, for example because it is full. That error may be from an earlier
 *    request. The client forgets it when the connection ends, or when the node has had no error for 10 s and then votes. A renewal
 *    counts as a vote, unless the server is full.
 * 3. Why the last renewal or release has failed on this node.
 * 4. Why the node did not grant the lock of the last QUORLOCK_ACQUIRE_FAILED, unless a lock was granted since. This text begins
 *    with "at the last failed request", and the node may be healthy.
 * Like snprintf, this writes at most `size` bytes of UTF-8 to `text`, including a zero byte, and returns the length of the whole
 * text. The text is empty if there is nothing to report, or no such node.
 * Some texts advise settings that only the Rust API has. */
size_t quorlock_problem(const struct quorlock *client, uint64_t now, uint32_t node, char *text, size_t size);

/* Requests a lock with a lease of `lease_ms`, from 3 to 10,000, and returns at once. The client keeps trying for `wait_ms`,
 * or without a limit if that is UINT64_MAX. If it is 0, the client tries once; that takes up to half of the lease if nodes
 * are silent. A majority of the nodes must answer within half of the lease; otherwise no try succeeds.
 * A key has 1 to 4,096 bytes, and must not begin with "quorlock:" or contain ":quorlock-queue". Returns the id of
 * the lock. Returns UINT64_MAX if the request is not valid, the client is closed, or it already has 100,000 locks and
 * requests, or about as many pending releases: then no output follows. */
uint64_t quorlock_acquire(struct quorlock *client, uint64_t now, const uint8_t *key, size_t key_len, uint32_t lease_ms,
                          uint64_t wait_ms);
/* Releases a lock that was granted, even if it was lost since, and returns 0. QUORLOCK_RELEASED follows. Returns -1 for any
 * other lock, and cancels its request if that is still waiting. QUORLOCK_LOST or QUORLOCK_ACQUIRE_FAILED may still come, if
 * the lock was lost or the request failed before this call. */
int quorlock_release(struct quorlock *client, uint64_t now, uint64_t lock);
/* Releases all locks. QUORLOCK_RELEASED follows for each granted lock, even if you have not polled its grant yet.
 * QUORLOCK_ACQUIRE_FAILED follows for each other request. Then comes QUORLOCK_CLOSED, after at most `within_ms`. Only the first
 * call counts. After it, quorlock_release returns -1 for all locks. */
void quorlock_close(struct quorlock *client, uint64_t now, uint64_t within_ms);

/* Passes the bytes for a connection to `sink` until none is left. `sink` returns how many bytes it has written, 0 if the
 * socket is full, or a negative number if it has failed. quorlock_write returns that negative number, or 0. After a full
 * socket, call quorlock_writable when it has room again. After a failure, call quorlock_disconnected, but only when
 * quorlock_write has returned: `sink` must not call any function of this client. It must not throw an exception or call
 * longjmp. `context` may be NULL.
 * `bytes` is valid only until `sink` returns. The next call begins with the bytes that were not written, but they may be at another
 * address, and more may follow. So with OpenSSL, set SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER. */
ptrdiff_t quorlock_write(struct quorlock *client, uint64_t conn,
                         ptrdiff_t (*sink)(void *context, const uint8_t *bytes, size_t len), void *context);

/* Report what has happened to a connection. Pass each received byte exactly once. Other reports may be repeated, and the client
 * ignores reports about closed connections. `reason` is for quorlock_problem, and may be NULL. If you call quorlock_disconnected,
 * close the socket yourself: QUORLOCK_DISCONNECT may still follow for it, but usually does not.
 * Read `now` after you have read the bytes. With an older time, the server's clock may seem to jump. Then the node stops voting. */
void quorlock_connected(struct quorlock *client, uint64_t now, uint64_t conn);
void quorlock_received(struct quorlock *client, uint64_t now, uint64_t conn, const uint8_t *bytes, size_t len);
void quorlock_writable(struct quorlock *client, uint64_t conn);
void quorlock_disconnected(struct quorlock *client, uint64_t now, uint64_t conn, const char *reason);
/* Call this when the time of QUORLOCK_SLEEP has come, or earlier. First pass all bytes that have arrived to quorlock_received.
 * Otherwise a command may time out although its answer is there. */
void quorlock_timeout(struct quorlock *client, uint64_t now);

#ifdef __cplusplus
}
#endif

#endif
