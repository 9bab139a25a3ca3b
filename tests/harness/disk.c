// A model of a network block volume, as one FUSE file for a loop device.
//
//   disk MOUNTPOINT IMAGE IOPS BYTES_PER_SECOND LATENCY_US
//
// Requests share one queue. Each occupies the queue for the larger of its shares of the IOPS and of
// the bandwidth, and then waits for the latency. A flush is free, because such volumes have no
// volatile cache. The mount point has two files:
//
//   disk     The blocks. Blocks of zeros become holes of the image, and need no memory.
//   control  A read returns `struct stats`. Writing 1 or 0 turns the delays on or off.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 31
#include <errno.h>
#include <fcntl.h>
#include <fuse.h>
#include <math.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK_BYTES = 4096, OPERATION_BYTES_MAX = 256 << 10 };
// The unused capacity that later requests may use.
static const double BURST_SECONDS = 0.02;

struct traffic {
    double operations, bytes;
};

static int image;
static double iops, bandwidth, latency;
static _Atomic bool is_throttled;

// The lock protects `busy_until` and `stats`.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static double busy_until;
static struct stats {
    struct traffic read, written;
    double busy_seconds;
} stats;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Counts a request, and sleeps until the modelled volume would have completed it.
static void serve(struct traffic *traffic, double bytes) {
    double operations = ceil(bytes / OPERATION_BYTES_MAX);
    double cost = is_throttled ? fmax(operations / iops, bytes / bandwidth) : 0;
    pthread_mutex_lock(&lock);
    double arrival = now();
    busy_until = fmax(busy_until, arrival - BURST_SECONDS) + cost;
    double done = fmax(busy_until, arrival) + latency;
    traffic->operations += operations;
    traffic->bytes += bytes;
    stats.busy_seconds += cost;
    pthread_mutex_unlock(&lock);
    struct timespec until = {done, fmod(done, 1) * 1e9};
    if (is_throttled) clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, nullptr);
}

static bool is_disk(const char *path) { return strcmp(path, "/disk") == 0; }

static int on_getattr(const char *path, struct stat *status, struct fuse_file_info *file) {
    if (is_disk(path)) return fstat(image, status) ? -errno : 0;
    status->st_mode = strcmp(path, "/") ? S_IFREG | 0600 : S_IFDIR | 0700;
    status->st_nlink = 1;
    return 0;
}

static int on_open(const char *path, struct fuse_file_info *file) {
    file->direct_io = !is_disk(path);
    return 0;
}

static int on_read(const char *path, char *data, size_t size, off_t offset,
                   struct fuse_file_info *file) {
    if (!is_disk(path)) {
        if (size != sizeof stats) return -EINVAL;
        pthread_mutex_lock(&lock);
        memcpy(data, &stats, size);
        pthread_mutex_unlock(&lock);
        return size;
    }
    serve(&stats.read, size);
    ssize_t count = pread(image, data, size, offset);
    return count < 0 ? -errno : count;
}

static int on_write(const char *path, const char *data, size_t size, off_t offset,
                    struct fuse_file_info *file) {
    static const char zeros[BLOCK_BYTES];
    if (!is_disk(path)) {
        is_throttled = data[0] == '1';
        return size;
    }
    serve(&stats.written, size);
    if (fallocate(image, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset, size)) return -errno;
    for (size_t done = 0; done < size; done += BLOCK_BYTES) {
        ssize_t count = fmin(BLOCK_BYTES, size - done);
        if (memcmp(data + done, zeros, count) == 0) continue;
        if (pwrite(image, data + done, count, offset + done) != count) return -EIO;
    }
    return size;
}

static void *on_init(struct fuse_conn_info *connection, struct fuse_config *config) {
    connection->max_background = 64;
    connection->congestion_threshold = 64;
    config->attr_timeout = 3600;
    return nullptr;
}

int main(int argc, char **argv) {
    if (argc != 6) {
        fputs("usage: disk MOUNTPOINT IMAGE IOPS BYTES_PER_SECOND LATENCY_US\n", stderr);
        return 2;
    }
    image = open(argv[2], O_RDWR);
    if (image < 0) {
        perror(argv[2]);
        return 1;
    }
    iops = atof(argv[3]);
    bandwidth = atof(argv[4]);
    latency = atof(argv[5]) / 1e6;
    struct fuse_operations operations = {
        .init = on_init, .getattr = on_getattr, .open = on_open, .read = on_read, .write = on_write,
    };
    char *options[] = {argv[0], "-f", "-o", "max_threads=64,max_idle_threads=64", argv[1]};
    return fuse_main(5, options, &operations, nullptr);
}
