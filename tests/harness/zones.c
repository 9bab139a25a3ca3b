// A relay of IP packets with delay and limited bandwidth. TCP behaves on it as on a real path.
//
//   zones DELAY_US JITTER_US MBIT QUEUE_BYTES NAMESPACE_FILE IP [NAMESPACE_FILE IP]...
//
// The relay creates the TUN device `zone` in each network namespace. A packet first passes the
// card of its sender, which transmits MBIT in total and has a drop-tail queue. An MBIT of 0 means
// no limit. The packet then travels for DELAY_US, plus or minus JITTER_US. Jitter does not reorder
// the packets between two hosts.
//
// The relay prints `ready` when the devices exist. For each line of its input, it prints its worst
// lateness in seconds and the number of dropped packets. It exits at the end of its input. A line
// that is not empty replaces the fault of the path between two hosts, which are counted from 0:
//
//   SENDER RECEIVER EXTRA_DELAY_US MBIT QUEUE_BYTES LOSS FULL_PACKET_LOSS
//
// The path's MBIT and QUEUE_BYTES are a second limit after the card. LOSS is the probability that a
// packet is lost. FULL_PACKET_LOSS is scaled by the size of a packet, as bit errors are.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <math.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

enum { HOSTS_MAX = 8, MTU = 1500, READS_PER_TURN = 64, FIRST_HOST_ARGUMENT = 5 };
// The relay also wakes while it has no packets, so that it measures every stall of the machine.
static const double TICK_SECONDS = 0.005;

struct packet {
    struct packet *next;
    double due;
    size_t size;
    char bytes[];
};

// A transmitter with a drop-tail queue. A rate of 0 means no limit.
struct bottleneck {
    double bytes_per_second, queue_bytes;
    // The time at which the queue will be empty.
    double busy_until;
};

// The packets from one host to another. Only the first packet can be delivered.
struct path {
    struct packet *first, *last;
    struct bottleneck bottleneck;
    double extra_delay, loss, full_packet_loss;
};

static struct host {
    int device;
    in_addr_t ip;
    struct bottleneck card;
    // The outgoing paths, by the index of the receiver.
    struct path paths[HOSTS_MAX];
} hosts[HOSTS_MAX];
static int host_count;

// All times are in seconds.
static double delay, jitter;
static double worst_lateness;
static long drops;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Creates the device in a namespace. It has no offloads, so no packet is larger than the MTU.
static int create_device(const char *namespace_file) {
    int namespace = open(namespace_file, O_RDONLY);
    if (namespace < 0 || setns(namespace, CLONE_NEWNET) != 0) {
        err(1, "cannot enter %s", namespace_file);
    }
    close(namespace);
    struct ifreq request = {.ifr_name = "zone", .ifr_flags = IFF_TUN | IFF_NO_PI};
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) != 0) {
        err(1, "cannot create a TUN device");
    }
    return device;
}

// Returns the path for a packet, or nullptr unless it is an IPv4 packet to a host.
static struct path *route(struct host *sender, const char *bytes, size_t size) {
    struct iphdr header;
    if (size < sizeof header) {
        return nullptr;
    }
    memcpy(&header, bytes, sizeof header);
    for (int receiver = 0; receiver < host_count; receiver++) {
        if (header.version == IPVERSION && header.daddr == hosts[receiver].ip) {
            return &sender->paths[receiver];
        }
    }
    return nullptr;
}

// Advances `time` from a packet's arrival to its departure. Returns false if the queue is full.
static bool pass(struct bottleneck *bottleneck, double *time, size_t size) {
    if (bottleneck->bytes_per_second == 0) {
        return true;
    }
    double wait = fmax(bottleneck->busy_until - *time, 0);
    if (wait * bottleneck->bytes_per_second > bottleneck->queue_bytes) {
        return false;
    }
    *time += wait + size / bottleneck->bytes_per_second;
    bottleneck->busy_until = *time;
    return true;
}

static bool is_lost(const struct path *path, size_t size) {
    return drand48() < path->loss || drand48() < path->full_packet_loss * size / MTU;
}

// Appends a packet to a path, unless a queue is full or the packet is lost.
static void transmit(struct host *sender, struct path *path, const char *bytes, size_t size) {
    double sent = now();
    if (!pass(&sender->card, &sent, size) || !pass(&path->bottleneck, &sent, size) ||
        is_lost(path, size)) {
        drops++;
        return;
    }
    struct packet *packet = malloc(sizeof *packet + size);
    if (!packet) {
        err(1, "cannot store a packet");
    }
    double travel = delay + path->extra_delay + jitter * (2 * drand48() - 1);
    *packet = (struct packet){.due = sent + travel, .size = size};
    memcpy(packet->bytes, bytes, size);
    if (path->first) {
        path->last->next = packet;
    } else {
        path->first = packet;
    }
    path->last = packet;
}

// Reads a limited number of packets from a host, so that a burst does not delay due packets.
static void read_packets(struct host *sender) {
    char bytes[MTU];
    for (int count = 0; count < READS_PER_TURN; count++) {
        ssize_t size = read(sender->device, bytes, sizeof bytes);
        if (size < 0) {
            return;
        }
        struct path *path = route(sender, bytes, size);
        if (path) {
            transmit(sender, path, bytes, size);
        }
    }
}

// Delivers the due packets of a path. Returns the time at which the next packet is due.
static double deliver(struct path *path, const struct host *receiver) {
    while (path->first && path->first->due <= now()) {
        struct packet *packet = path->first;
        path->first = packet->next;
        if (write(receiver->device, packet->bytes, packet->size) < 0) {
            drops++;
        }
        free(packet);
    }
    return path->first ? path->first->due : INFINITY;
}

// Applies a line of the input.
static void set_fault(const char *line) {
    int sender, receiver;
    double delay_us, mbit, queue_bytes, loss, full_packet_loss;
    int fields = sscanf(line, "%d %d %lf %lf %lf %lf %lf", &sender, &receiver, &delay_us, &mbit,
                        &queue_bytes, &loss, &full_packet_loss);
    if (fields != 7 || sender < 0 || sender >= host_count || receiver < 0 ||
        receiver >= host_count) {
        errx(2, "invalid fault: %s", line);
    }
    struct path *path = &hosts[sender].paths[receiver];
    path->extra_delay = delay_us / 1e6;
    path->bottleneck = (struct bottleneck){mbit * 1e6 / 8, queue_bytes};
    path->loss = loss;
    path->full_packet_loss = full_packet_loss;
}

static void relay(void) {
    struct pollfd inputs[HOSTS_MAX + 1];
    for (int host = 0; host < host_count; host++) {
        inputs[host] = (struct pollfd){.fd = hosts[host].device, .events = POLLIN};
    }
    struct pollfd *control = &inputs[host_count];
    *control = (struct pollfd){.fd = STDIN_FILENO, .events = POLLIN};

    for (;;) {
        double wake = now() + TICK_SECONDS;
        for (int sender = 0; sender < host_count; sender++) {
            for (int receiver = 0; receiver < host_count; receiver++) {
                wake = fmin(wake, deliver(&hosts[sender].paths[receiver], &hosts[receiver]));
            }
        }
        struct timespec timeout = {.tv_nsec = fmax(wake - now(), 0) * 1e9};
        if (ppoll(inputs, host_count + 1, &timeout, nullptr) < 0) {
            err(1, "cannot wait for packets");
        }
        for (int host = 0; host < host_count; host++) {
            if (inputs[host].revents) {
                read_packets(&hosts[host]);
            }
        }
        worst_lateness = fmax(worst_lateness, now() - wake);
        if (control->revents) {
            // The caller awaits each response, so no second line can hide in the buffer of stdin.
            char line[256];
            if (!fgets(line, sizeof line, stdin)) {
                return;
            }
            if (line[0] != '\n') {
                set_fault(line);
            }
            dprintf(STDOUT_FILENO, "%f %ld\n", worst_lateness, drops);
        }
    }
}

int main(int argc, char **argv) {
    host_count = (argc - FIRST_HOST_ARGUMENT) / 2;
    if (host_count < 2 || host_count > HOSTS_MAX) {
        errx(2, "name 2 to %d hosts. See the usage in zones.c", HOSTS_MAX);
    }
    delay = atof(argv[1]) / 1e6;
    jitter = atof(argv[2]) / 1e6;
    for (int host = 0; host < host_count; host++) {
        char **words = &argv[FIRST_HOST_ARGUMENT + 2 * host];
        hosts[host].device = create_device(words[0]);
        hosts[host].ip = inet_addr(words[1]);
        hosts[host].card = (struct bottleneck){atof(argv[3]) * 1e6 / 8, atof(argv[4])};
    }
    // A real network does not wait for the CPU of the nodes.
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1}) != 0) {
        warn("cannot get a real-time priority");
    }
    dprintf(STDOUT_FILENO, "ready\n");
    relay();
}
