// The floor of the benchmarks: the least work that replicates a send and makes it durable.
//
//   floor FILE PORT                  a follower
//   floor FILE PORT PORT_1 PORT_2    the leader, with the ports of two running followers
//
// The leader appends each send request to a log, and streams the log to the followers. It responds
// when two of the three processes have the request on disk. There is no election, checksum, index
// or consumer. The log is a ring that overwrites one file with direct, synchronous I/O, so a write
// allocates no blocks. The program listens on loopback, and trusts its clients.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>
#include <unistd.h>

enum { BLOCK = 4096, RING = 64 << 20, INPUT = 8 << 20, WAITING = 1 << 20, REPLICAS = 3 };
enum { SUCCESS = 0, NOT_SUPPORTED = 3, SEND_MESSAGE_V2 = 310, SEND_BATCH_MESSAGE = 320 };

// A client connection. It outlives its socket, because waiting requests refer to it.
struct client { int socket; size_t filled; char *input; };
// A request that gets its response when the log is durable up to `position`.
struct request { struct client *client; uint64_t position; int opaque, code; };

static _Alignas(BLOCK) char ring[RING];
static int file;
// Positions are byte counts since the start. Replica 0 is the leader's writer thread.
static uint64_t end, sent[REPLICAS], durable[REPLICAS];
static struct pollfd replicas[REPLICAS];
static struct request waiting[WAITING];
static uint64_t received, answered;

static long check(long result, const char *action) {
    if (result < 0) err(1, "cannot %s", action);
    return result;
}

// Returns the length of the part of a range that precedes the end of the ring.
static size_t contiguous(uint64_t from, uint64_t to) { return MIN(to - from, RING - from % RING); }

// Makes the blocks that contain a range of the log durable.
static void store(uint64_t from, uint64_t to) {
    for (from -= from % BLOCK, to = roundup(to, BLOCK); from < to;)
        from += check(pwrite(file, ring + from % RING, contiguous(from, to), from % RING), "write");
}

static void write_position(int link, uint64_t position) {
    check(write(link, &position, sizeof position), "send a position");
}

// Waits for positions, and returns the latest one.
static uint64_t read_position(int link) {
    uint64_t positions[512];
    long length = read(link, positions, sizeof positions);
    if (length <= 0 || length % 8) errx(1, "the link to a replica failed");
    return positions[length / 8 - 1];
}

// Returns a socket that listens on a port, or is connected to it.
static int open_socket(const char *port, int listens) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(port)),
                                  .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int on = 1, result = check(socket(AF_INET, SOCK_STREAM, 0), "create a socket");
    setsockopt(result, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    setsockopt(result, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (listens) {
        check(bind(result, &address, sizeof address), "bind");
        check(listen(result, SOMAXCONN), "listen");
    } else {
        check(connect(result, &address, sizeof address), "connect to a follower");
    }
    return result;
}

static void follow(int link) {
    for (long length; (length = read(link, ring + end % RING, RING - end % RING)) > 0;) {
        store(end, end + length);
        write_position(link, end += length);
    }
    close(link);
}

static void *write_log(void *link) {
    for (uint64_t from = 0, to;; from = to) {
        to = read_position(*(int *)link);
        store(from, to);
        write_position(*(int *)link, to);
    }
    return nullptr;
}

static uint32_t word_at(const char *bytes) {
    uint32_t word;
    memcpy(&word, bytes, 4);
    return ntohl(word);
}

// Returns the number that follows `name` in the JSON header of a frame.
static int field(const char *frame, const char *name) {
    const char *found = memmem(frame + 8, word_at(frame + 4) & 0xffffff, name, strlen(name));
    return found ? atoi(found + strlen(name)) : 0;
}

static void append(struct client *client, const char *frame, size_t length) {
    int code = field(frame, "\"code\":");
    int is_send = code == SEND_MESSAGE_V2 || code == SEND_BATCH_MESSAGE;
    size_t first = contiguous(end, end + length);
    memcpy(ring + end % RING, frame, first);
    memcpy(ring, frame + first, length - first);
    end += length;
    waiting[received++ % WAITING] = (struct request){
        client, end, field(frame, "\"opaque\":"), is_send ? SUCCESS : NOT_SUPPORTED};
}

static void read_requests(struct client *client) {
    long count = read(client->socket, client->input + client->filled, INPUT - client->filled);
    if (count <= 0) {
        close(client->socket);
        free(client->input);
        client->socket = -1;
        return;
    }
    char *next = client->input;
    client->filled += count;
    for (size_t length; client->filled >= 8 && (length = 4ul + word_at(next)) <= client->filled;) {
        append(client, next, length);
        next += length;
        client->filled -= length;
    }
    memmove(client->input, next, client->filled);
}

// Passes new bytes to the replicas. A follower with a full socket gets the rest after it reports.
static void replicate(void) {
    for (int at = 1; at < REPLICAS; at++) {
        for (long count; sent[at] < end; sent[at] += count) {
            size_t length = contiguous(sent[at], end);
            count = send(replicas[at].fd, ring + sent[at] % RING, length, MSG_DONTWAIT);
            if (count < 0) break;
        }
    }
    if (sent[0] < end) write_position(replicas[0].fd, sent[0] = end);
}

// Responds to the requests that two replicas have. Adjacent responses to a client share a write.
static void respond(void) {
    uint64_t low = MIN(durable[0], durable[1]), high = MAX(durable[0], durable[1]);
    uint64_t committed = MAX(low, MIN(high, durable[2]));
    char output[16384];
    size_t length = 0;
    while (answered < received && waiting[answered % WAITING].position <= committed) {
        struct request *request = &waiting[answered++ % WAITING];
        int header = sprintf(output + length + 8, "{\"code\":%d,\"flag\":1,\"opaque\":%d}",
                             request->code, request->opaque);
        memcpy(output + length, (uint32_t[]){htonl(4 + header), htonl(header)}, 8);
        length += 8 + header;
        struct request *next = &waiting[answered % WAITING];
        if (answered == received || next->position > committed ||
            next->client != request->client || length > sizeof output - 100) {
            send(request->client->socket, output, length, MSG_NOSIGNAL);
            length = 0;
        }
    }
}

// Reads the reports of the replicas. `timeout` is that of poll(2).
static void commit(int timeout) {
    poll(replicas, REPLICAS, timeout);
    for (int at = 0; at < REPLICAS; at++)
        if (replicas[at].revents) durable[at] = read_position(replicas[at].fd);
    respond();
}

// Waits until the ring has room for the input of one client.
static void make_room(void) {
    while (end - MIN(durable[0], MIN(durable[1], durable[2])) > RING / 2) {
        replicate();
        commit(-1);
    }
}

static void watch(int poller, int socket, void *source) {
    struct epoll_event event = {EPOLLIN, {.ptr = source}};
    check(epoll_ctl(poller, EPOLL_CTL_ADD, socket, &event), "watch a socket");
}

static void lead(int listener, char **followers) {
    int poller = check(epoll_create1(0), "create a poller"), pair[2];
    pthread_t writer;
    check(socketpair(AF_UNIX, SOCK_STREAM, 0, pair), "create a socket pair");
    if (pthread_create(&writer, nullptr, write_log, &pair[1])) errx(1, "cannot start a thread");
    for (int at = 0; at < REPLICAS; at++) {
        replicas[at] = (struct pollfd){at ? open_socket(followers[at - 1], 0) : pair[0], POLLIN, 0};
        watch(poller, replicas[at].fd, replicas);
    }
    watch(poller, listener, nullptr);
    for (struct epoll_event events[256];; replicate()) {
        for (int at = 0, count = epoll_wait(poller, events, 256, -1); at < count; at++) {
            void *source = events[at].data.ptr;
            if (source == replicas) {
                commit(0);
            } else if (source) {
                make_room();
                read_requests(source);
            } else {
                struct client *client = calloc(1, sizeof *client);
                if (!client || !(client->input = malloc(INPUT))) errx(1, "out of memory");
                client->socket = check(accept(listener, nullptr, nullptr), "accept");
                watch(poller, client->socket, client);
            }
        }
    }
}

int main(int count, char **arguments) {
    if (count != 3 && count != 5) errx(2, "usage: floor FILE PORT [PORT_1 PORT_2]");
    int flags = O_WRONLY | O_CREAT | O_EXCL | O_DIRECT | O_DSYNC;
    file = check(open(arguments[1], flags, 0600), "create the file for direct I/O");
    memset(ring, 1, RING);
    store(0, RING);
    int listener = open_socket(arguments[2], 1);
    if (count == 5) lead(listener, arguments + 3);
    for (;;) follow(check(accept(listener, nullptr, nullptr), "accept"));
}
