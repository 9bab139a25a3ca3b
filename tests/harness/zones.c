// A relay of IP packets with delay and limited bandwidth. TCP behaves on it as on a real path.
//
//   zones DELAY_US JITTER_US MBIT QUEUE_BYTES NAMESPACE_FILE IP [NAMESPACE_FILE IP]...
//
// The relay creates the TUN device `zone` in each network namespace. A packet first passes the
// card of its sender, which transmits MBIT in total and has a drop-tail queue. An MBIT of 0 means
// no limit. The packet then travels for DELAY_US, plus or minus JITTER_US. Jitter does not reorder
// the packets between two hosts.
//
// The relay prints `ready` when the devices exist. For each byte of its input, it prints its worst
// lateness in seconds and the number of dropped packets. It exits at the end of its input.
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

// The packets from one host to another. Only the first packet can be delivered.
struct path {
    struct packet *first, *last;
};

static struct host {
    int device;
    in_addr_t ip;
    // The time at which the card will have transmitted its queue.
    double busy_until;
    // The outgoing paths, by the index of the receiver.
    struct path paths[HOSTS_MAX];
} hosts[HOSTS_MAX];
static int host_count;

// All times are in seconds.
static double delay, jitter, bytes_per_second, queue_bytes;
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

// Returns the path for a packet, or NULL unless it is an IPv4 packet to a host.
static struct path *route(struct host *sender, const char *bytes, size_t size) {
    struct iphdr header;
    if (size < sizeof header) {
        return NULL;
    }
    memcpy(&header, bytes, sizeof header);
    for (int receiver = 0; receiver < host_count; receiver++) {
        if (header.version == IPVERSION && header.daddr == hosts[receiver].ip) {
            return &sender->paths[receiver];
        }
    }
    return NULL;
}

// Appends a packet to a path, or drops the packet if the sender's queue is full.
static void transmit(struct host *sender, struct path *path, const char *bytes, size_t size) {
    double sent = now();
    if (bytes_per_second > 0) {
        double wait = fmax(sender->busy_until - sent, 0);
        if (wait * bytes_per_second > queue_bytes) {
            drops++;
            return;
        }
        sent += wait + size / bytes_per_second;
        sender->busy_until = sent;
    }
    struct packet *packet = malloc(sizeof *packet + size);
    if (!packet) {
        err(1, "cannot store a packet");
    }
    *packet = (struct packet){.due = sent + delay + jitter * (2 * drand48() - 1), .size = size};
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
        if (ppoll(inputs, host_count + 1, &timeout, NULL) < 0) {
            err(1, "cannot wait for packets");
        }
        for (int host = 0; host < host_count; host++) {
            if (inputs[host].revents) {
                read_packets(&hosts[host]);
            }
        }
        worst_lateness = fmax(worst_lateness, now() - wake);
        if (control->revents) {
            char byte;
            if (read(STDIN_FILENO, &byte, 1) != 1) {
                return;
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
    bytes_per_second = atof(argv[3]) * 1e6 / 8;
    queue_bytes = atof(argv[4]);
    for (int host = 0; host < host_count; host++) {
        char **words = &argv[FIRST_HOST_ARGUMENT + 2 * host];
        hosts[host].device = create_device(words[0]);
        hosts[host].ip = inet_addr(words[1]);
    }
    // A real network does not wait for the CPU of the nodes.
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1}) != 0) {
        warn("cannot get a real-time priority");
    }
    dprintf(STDOUT_FILENO, "ready\n");
    relay();
}
