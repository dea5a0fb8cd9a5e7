/* Increments a number in a file that only a lock protects, in a loop around poll(2).
 *
 *   cargo build --release -p quorlock-c
 *   cc -I adapters/c adapters/c/examples/counter.c target/release/libquorlock_c.a -lm -o counter
 *   ./counter FILE TIMES HOLD_MS LEASE_MS IP:PORT [IP:PORT ...]
 *
 * If the servers have a password, set REDIS_PASSWORD to it.
 *
 * The file does not compare fencing tokens. So a process that is paused just before it writes can overwrite a later
 * number, and only its release reports that. core/docs/fencing.md shows how to prevent it. */
#define _GNU_SOURCE
#include "quorlock.h"

#include <errno.h>
#include <limits.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { MAX_NODES = 64, MAX_READS = 64 };

/* One for each node. */
static struct pollfd sockets[MAX_NODES];
static uint64_t conns[MAX_NODES];

static uint64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_BOOTTIME, &time);
    return (uint64_t)time.tv_sec * 1000000000 + (uint64_t)time.tv_nsec;
}

static void hang_up(int node) {
    if (sockets[node].fd >= 0)
        close(sockets[node].fd);
    sockets[node].fd = -1;
}

/* Tells the client that the connection to a node has failed, and closes its socket. */
static void disconnected(struct quorlock *client, int node, const char *reason) {
    quorlock_disconnected(client, now(), conns[node], reason);
    hang_up(node);
}

/* Prints an error. Returns the exit status for it. */
static int complain(const char *subject, const char *reason) {
    fprintf(stderr, "%s: %s\n", subject, reason);
    return 1;
}

/* Starts to connect to `ip:port`. Returns 0, or the error if that fails at once. This takes no host name, because
 * looking one up would block the loop. */
static int dial(int node, const char *address) {
    char host[256];
    const char *colon = strrchr(address, ':');
    struct addrinfo hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM}, *found = NULL;
    snprintf(host, sizeof host, "%.*s", colon ? (int)(colon - address) : 0, address);
    if (!colon || getaddrinfo(host, colon + 1, &hints, &found))
        exit(complain(address, "expected IP:PORT"));
    int fd = socket(found->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    int error = fd < 0 ? errno : 0;
    if (!error) {
        /* a command is one small write that must not wait for the next one */
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
        if (connect(fd, found->ai_addr, found->ai_addrlen) && errno != EINPROGRESS)
            error = errno;
    }
    freeaddrinfo(found);
    hang_up(node);
    sockets[node] = (struct pollfd){.fd = fd, .events = POLLIN | POLLOUT};
    return error;
}

static ptrdiff_t sink(void *socket, const uint8_t *bytes, size_t len) {
    struct pollfd *it = socket;
    ssize_t sent = send(it->fd, bytes, len, MSG_NOSIGNAL);
    if (sent >= 0 || errno != EAGAIN)
        return sent;
    it->events |= POLLOUT;
    return 0;
}

/* Tells the client what has happened to a socket. */
static void hear(struct quorlock *client, int node) {
    uint8_t bytes[4096];
    /* a socket is writable after a failed connect too; recv(2) then has the reason */
    if ((sockets[node].revents & (POLLOUT | POLLERR)) == POLLOUT) {
        sockets[node].events = POLLIN;
        quorlock_connected(client, now(), conns[node]);
        quorlock_writable(client, conns[node]);
    }
    /* a node that sends without end must not stop the loop; poll(2) reports the rest again */
    for (int reads = 0; reads < MAX_READS && sockets[node].fd >= 0; reads++) {
        ssize_t len = recv(sockets[node].fd, bytes, sizeof bytes, 0);
        if (len > 0) {
            quorlock_received(client, now(), conns[node], bytes, (size_t)len);
        } else if (len < 0 && errno == EAGAIN) {
            return;
        } else {
            disconnected(client, node, len ? strerror(errno) : "it was closed");
        }
    }
}

/* Reads the number in the file; it is 0 if there is no file yet. Returns 1 after an error, otherwise 0. */
static int load(const char *path, long *number) {
    *number = 0;
    FILE *file = fopen(path, "r");
    if (!file)
        return errno == ENOENT ? 0 : complain(path, strerror(errno));
    int found = fscanf(file, "%ld", number);
    fclose(file);
    return found == 1 ? 0 : complain(path, "can't read a number");
}

/* Replaces the file, because a crash must not leave an empty one. Returns 1 after an error, otherwise 0. */
static int store(const char *path, long number) {
    char new[PATH_MAX + 32];
    snprintf(new, sizeof new, "%s.%ld", path, (long)getpid());
    FILE *file = fopen(new, "w");
    if (!file || fprintf(file, "%ld\n", number) < 0 || fclose(file) || rename(new, path))
        return complain(path, strerror(errno));
    return 0;
}

/* Asks for the lock. Exits if the client refuses the request, because the loop would then wait forever. */
static void ask(struct quorlock *client, const char *key, uint32_t lease) {
    if (quorlock_acquire(client, now(), (const uint8_t *)key, strlen(key), lease, UINT64_MAX) == UINT64_MAX) {
        fprintf(stderr, "the key or the lease is not valid\n");
        exit(64);
    }
}

int main(int argc, char **argv) {
    uint8_t random[24];
    int count = argc - 5, has_written = 0, status = 0;
    if (count < 1 || count > MAX_NODES || atol(argv[2]) < 1 || getrandom(random, sizeof random, 0) != sizeof random) {
        fprintf(stderr, "usage: counter FILE TIMES HOLD_MS LEASE_MS IP:PORT [IP:PORT ...]\n");
        return 64;
    }
    const char *path = argv[1], *slash = strrchr(path, '/'), *key = slash ? slash + 1 : path;
    long times = atol(argv[2]), number = 0;
    uint64_t hold = strtoull(argv[3], NULL, 10) * 1000000, held_until = UINT64_MAX, asked = 0, lock = 0;
    uint32_t lease = (uint32_t)atol(argv[4]);
    for (int node = 0; node < MAX_NODES; node++)
        sockets[node].fd = -1;
    struct quorlock *client = quorlock_new((const char *const *)argv + 5, (size_t)count, random, now());
    if (!client) {
        fprintf(stderr, "an address is not valid, or is given twice\n");
        return 64;
    }
    const char *password = getenv("REDIS_PASSWORD");
    for (int node = 0; password && node < count; node++)
        if (quorlock_login(client, now(), (uint32_t)node, NULL, password))
            return 64;
    ask(client, key, lease);
    for (;;) {
        struct quorlock_output next = quorlock_poll(client);
        switch (next.what) {
        case QUORLOCK_CONNECT: {
            conns[next.node] = next.conn;
            int error = dial((int)next.node, argv[5 + next.node]);
            if (error)
                disconnected(client, (int)next.node, strerror(error));
            continue;
        }
        case QUORLOCK_DISCONNECT:
            hang_up((int)next.node);
            continue;
        case QUORLOCK_WRITE:
            if (quorlock_write(client, next.conn, sink, &sockets[next.node]) < 0)
                disconnected(client, (int)next.node, "a write has failed");
            continue;
        case QUORLOCK_ACQUIRED:
            status = load(path, &number);
            has_written = 0;
            lock = next.lock;
            if (status)
                quorlock_close(client, now(), 1000); /* this releases the lock */
            else
                held_until = now() + hold;
            continue;
        case QUORLOCK_LOST:
            printf("lost %.6fms before the end of its validity\n", next.at ? ((double)next.at - (double)now()) / 1e6 : 0);
            fflush(stdout);
            held_until = UINT64_MAX;
            asked = now();
            quorlock_release(client, asked, next.lock);
            continue;
        case QUORLOCK_RELEASED:
            printf("released after %.6fms\n", (double)(now() - asked) / 1e6);
            if (has_written && !next.at) {
                fprintf(stderr, "the lock was lost: the number may be wrong\n");
                status = 1;
            }
            if (times > 0 && !status)
                ask(client, key, lease);
            else
                quorlock_close(client, now(), 1000);
            continue;
        case QUORLOCK_CLOSED:
            quorlock_free(client);
            return status;
        case QUORLOCK_ACQUIRE_FAILED:
            fprintf(stderr, "the lock was not granted%s\n", next.why == QUORLOCK_REJECTED ? ", and waiting does not help" : "");
            for (int node = 0; node < count; node++) {
                char problem[512];
                if (quorlock_problem(client, now(), (uint32_t)node, problem, sizeof problem))
                    fprintf(stderr, "%s: %s\n", argv[5 + node], problem);
            }
            /* some nodes may have granted the lock, and still need a release */
            status = 1;
            quorlock_close(client, now(), 1000);
            continue;
        case QUORLOCK_OTHER:
            continue;
        case QUORLOCK_SLEEP:
            break;
        }
        /* Write only before `next.at`. If that time has passed, for example after a slow read, the next quorlock_timeout may
         * report that the lock is lost. */
        uint64_t time = now();
        if (time >= held_until && time < next.at) {
            held_until = UINT64_MAX;
            status = store(path, number + 1);
            has_written = !status;
            times--;
            asked = now();
            quorlock_release(client, asked, lock);
            continue;
        }
        uint64_t until = next.at < held_until ? next.at : held_until;
        uint64_t wait_ms = until > time ? (until - time + 999999) / 1000000 : 0;
        poll(sockets, (nfds_t)count, until == UINT64_MAX || wait_ms > 60000 ? 60000 : (int)wait_ms);
        for (int node = 0; node < count; node++)
            if (sockets[node].fd >= 0 && sockets[node].revents)
                hear(client, node);
        quorlock_timeout(client, now());
    }
}
