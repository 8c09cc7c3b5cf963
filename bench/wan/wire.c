/* Emulates a wide-area network between network namespaces, without needing netem in the kernel.
 *
 * Usage: wire NAMESPACE...
 *
 * The program creates a TUN device named `wan` in each namespace. The Nth namespace is site N, and
 * its IPv4 address must end in N. Each direction between two sites is a separate line with a
 * drop-tail queue, a rate, a delay and random loss.
 *
 * The program reads one command per line from standard input, prints one line in response, and
 * exits at the end of the input:
 *
 *   set FROM TO NAME VALUE    Changes a setting (see `set` below). Site 0 stands for all sites.
 *   stats                     Prints the counters of each line as JSON.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#define SITES_MAX 8
#define HELD_MAX (1 << 20) /* The maximum number of packets in flight. */
#define TICK_MS 0.2        /* Packets that are due within one tick are delivered together. */

static struct line {
    double delay_ms, loss_percent, mbit, queue_ms, jitter_ms, reorder_percent, reorder_ms;
    double free_at, last_due, jitter, jitter_until;
    long packets, bytes, lost, overflowed;
} lines[SITES_MAX + 1][SITES_MAX + 1];

static struct packet { double due; long number; int to, length; char bytes[]; } *heap[HELD_MAX];
static int held, sites;
static long numbered, delivered, late;

static double now_ms(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec * 1e3 + t.tv_nsec / 1e6;
}

static void die(const char *what) { perror(what); exit(1); }

static int before(struct packet *a, struct packet *b) {
    return a->due != b->due ? a->due < b->due : a->number < b->number;
}

static void push(struct packet *p) {
    int i = held++;
    for (; i && before(p, heap[(i - 1) / 2]); i = (i - 1) / 2) heap[i] = heap[(i - 1) / 2];
    heap[i] = p;
}

static struct packet *pop(void) {
    struct packet *first = heap[0], *last = heap[--held];
    int i = 0;
    for (int child; (child = 2 * i + 1) < held; i = child) {
        if (child + 1 < held && before(heap[child + 1], heap[child])) child++;
        if (!before(heap[child], last)) break;
        heap[i] = heap[child];
    }
    heap[i] = last;
    return first;
}

static void enqueue(int from, const unsigned char *bytes, int length, double now) {
    if (length < 20 || bytes[0] >> 4 != 4) return;
    int to = bytes[19];
    if (to < 1 || to > sites || to == from) return;
    struct line *l = &lines[from][to];
    l->packets++, l->bytes += length;
    if (drand48() * 100 < l->loss_percent) { l->lost++; return; }
    if (l->free_at < now) l->free_at = now;
    if ((l->mbit && l->free_at - now > l->queue_ms) || held == HELD_MAX) { l->overflowed++; return; }
    if (l->mbit) l->free_at += length * 8 / (l->mbit * 1e3);
    /* Jitter changes every 10 ms and keeps packets in order. Only `reorder_percent` reorders them. */
    if (now >= l->jitter_until) l->jitter = drand48() * l->jitter_ms, l->jitter_until = now + 10;
    double due = l->free_at + l->delay_ms + l->jitter;
    l->last_due = due = due < l->last_due ? l->last_due : due;
    if (drand48() * 100 < l->reorder_percent) due += l->reorder_ms;
    struct packet *p = malloc(sizeof *p + length);
    if (!p) die("malloc");
    p->due = due, p->number = numbered++, p->to = to, p->length = length;
    memcpy(p->bytes, bytes, length);
    push(p);
}

static int set(struct line *l, const char *name, double value) {
#define SETTING(field) if (!strcmp(name, #field)) return l->field = value, 1;
    SETTING(delay_ms) SETTING(loss_percent) SETTING(mbit) SETTING(queue_ms)
    SETTING(jitter_ms) SETTING(reorder_percent) SETTING(reorder_ms)
    return 0;
}

static void command(const char *text) {
    int from, to, known = 0;
    char name[32];
    double value;
    if (sscanf(text, "set %d %d %31s %lf", &from, &to, name, &value) == 4) {
        for (int a = 1; a <= sites; a++)
            for (int b = 1; b <= sites; b++)
                if ((!from || from == a) && (!to || to == b)) known = set(&lines[a][b], name, value);
        puts(known ? "true" : "false");
    } else {
        printf("{\"delivered\":%ld,\"late\":%ld,\"lines\":{", delivered, late);
        for (int a = 1; a <= sites; a++)
            for (int b = 1; b <= sites; b++) {
                struct line *l = &lines[a][b];
                if (a == b) continue;
                printf("%s\"%d>%d\":{\"packets\":%ld,\"bytes\":%ld,\"lost\":%ld,\"overflowed\":%ld}",
                       known++ ? "," : "", a, b, l->packets, l->bytes, l->lost, l->overflowed);
            }
        puts("}}");
    }
    fflush(stdout);
}

static int tun_in(const char *namespace) {
    char path[256];
    snprintf(path, sizeof path, "/run/netns/%s", namespace);
    int ns = open(path, O_RDONLY);
    if (ns < 0 || setns(ns, CLONE_NEWNET)) die(path);
    close(ns);
    struct ifreq request = {.ifr_name = "wan", .ifr_flags = IFF_TUN | IFF_NO_PI};
    int tun = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (tun < 0 || ioctl(tun, TUNSETIFF, &request)) die("/dev/net/tun");
    return tun;
}

int main(int count, char **arguments) {
    sites = count - 1;
    if (sites < 2 || sites > SITES_MAX) return fputs("usage: wire NAMESPACE NAMESPACE...\n", stderr), 2;
    struct pollfd fds[SITES_MAX + 1] = {{.fd = 0, .events = POLLIN}};
    for (int s = 1; s <= sites; s++) fds[s] = (struct pollfd){.fd = tun_in(arguments[s]), .events = POLLIN};
    /* Waiting for a CPU would add jitter. `late` counts the packets that were over 2 ms late anyway. */
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){1})) perror("sched_setscheduler");
    srand48(getpid());
    puts("true"), fflush(stdout);
    static unsigned char buffer[65536];
    for (;;) {
        double wait = held ? heap[0]->due - now_ms() : 500;
        wait = wait < TICK_MS ? TICK_MS : wait > 500 ? 500 : wait;
        ppoll(fds, sites + 1, &(struct timespec){0, wait * 1e6}, NULL);
        if (fds[0].revents) {
            char text[128];
            if (!fgets(text, sizeof text, stdin)) return 0;
            command(text);
        }
        double now = now_ms();
        for (int s = 1; s <= sites; s++)
            for (int n = 0, length; fds[s].revents && n < 256; n++) {
                if ((length = read(fds[s].fd, buffer, sizeof buffer)) <= 0) break;
                enqueue(s, buffer, length, now);
            }
        for (now = now_ms(); held && heap[0]->due <= now;) {
            struct packet *p = pop();
            delivered += write(fds[p->to].fd, p->bytes, p->length) > 0;
            late += now - p->due > 2;
            free(p);
        }
    }
}
