/* A wide-area link between two network namespaces: one tun device in each, and a delay line between them. network.ts compiles and starts it.
 * wanlink NETNS_A DEV_A NETNS_B DEV_B; settings arrive on standard input as words KEY=NUMBER and hold for both directions. */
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

typedef struct Packet { struct Packet *next; double due; int size; unsigned char bytes[]; } Packet;
typedef struct { Packet *head, *tail; double busyUntil, lastDue; unsigned short lossSeed[3]; } Line;
typedef struct Flow { struct Flow *next; unsigned char key[12]; double seen; } Flow;

static double rtt, jitter, loss, rate, queue = 100, down, nat, forward;
static const struct { const char *key; double *value; } settings[] = {
  {"rtt", &rtt}, {"jitter", &jitter}, {"loss", &loss}, {"rate", &rate}, {"queue", &queue}, {"down", &down}, {"nat", &nat}, {"forward", &forward}};
static Flow *flows[65536];
static Line lines[2];

static double nowMs(void) { struct timespec t; clock_gettime(CLOCK_MONOTONIC, &t); return t.tv_sec * 1e3 + t.tv_nsec / 1e6; }
static int must(int result, const char *what) { if (result < 0) { perror(what); exit(1); } return result; }

static int openTun(const char *netns, const char *name) {
  struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
  must(setns(must(open(netns, O_RDONLY), netns), CLONE_NEWNET), "setns");
  int fd = must(open("/dev/net/tun", O_RDWR | O_NONBLOCK), "/dev/net/tun");
  strncpy(request.ifr_name, name, IFNAMSIZ - 1);
  must(ioctl(fd, TUNSETIFF, &request), name);
  return fd;
}

/* Side 0 is inside. Only its SYN opens a TCP flow; packets of unknown or forgotten flows vanish. Addresses are not rewritten. */
static int natPasses(const unsigned char *ip, int side, double now) {
  if (ip[0] >> 4 != 4 || ip[9] != 6) return 1;
  const unsigned char *tcp = ip + (ip[0] & 15) * 4;
  unsigned char key[12];
  memcpy(key, ip + 12 + 4 * side, 4); memcpy(key + 4, ip + 16 - 4 * side, 4);
  memcpy(key + 8, tcp + 2 * side, 2); memcpy(key + 10, tcp + 2 - 2 * side, 2);
  int innerPort = key[8] << 8 | key[9];
  int opens = (tcp[13] & 0x12) == 0x02 && (side == 0 || !nat || (forward && innerPort >= forward && innerPort < forward + 1000));
  Flow *flow = flows[innerPort];
  while (flow && memcmp(flow->key, key, 12)) flow = flow->next;
  if (!flow && opens) { flow = calloc(1, sizeof *flow); memcpy(flow->key, key, 12); flow->next = flows[innerPort]; flows[innerPort] = flow; }
  if (!flow) return !nat;
  if (nat && !opens && now - flow->seen > nat * 1000) return 0;
  flow->seen = now;
  return 1;
}

static void enter(Line *line, int side, const unsigned char *bytes, int size) {
  double now = nowMs();
  if (down || !natPasses(bytes, side, now) || erand48(line->lossSeed) * 100 < loss) return;
  if (line->busyUntil < now) line->busyUntil = now;
  if (line->busyUntil - now > queue) return;
  if (rate) line->busyUntil += size * 8 / (rate * 1000);
  double due = line->busyUntil + rtt / 2 + (drand48() - 0.5) * jitter;
  if (due > line->lastDue) line->lastDue = due; /* jitter never reorders */
  Packet *packet = malloc(sizeof *packet + size);
  *packet = (Packet){NULL, line->lastDue, size};
  memcpy(packet->bytes, bytes, size);
  if (line->head) line->tail->next = packet; else line->head = packet;
  line->tail = packet;
}

static void configure(char *text) {
  /* From here on every link loses the same packets by number, so that contenders are compared under the same losses. */
  for (int side = 0; side < 2; side++) memcpy(lines[side].lossSeed, ((unsigned short[]){0x330e, 1 + side, 0}), sizeof lines[side].lossSeed);
  for (char *word = strtok(text, " \n"), *value; word; word = strtok(NULL, " \n")) {
    if (!(value = strchr(word, '='))) continue;
    *value++ = 0;
    for (size_t i = 0; i < sizeof settings / sizeof *settings; i++) if (!strcmp(word, settings[i].key)) *settings[i].value = atof(value);
  }
}

int main(int argc, char **argv) {
  if (argc != 5) return fputs("usage: wanlink NETNS_A DEV_A NETNS_B DEV_B\n", stderr), 2;
  struct pollfd fds[3] = {{openTun(argv[1], argv[2]), POLLIN, 0}, {openTun(argv[3], argv[4]), POLLIN, 0}, {STDIN_FILENO, POLLIN, 0}};
  static unsigned char buffer[65536];
  sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){1}); /* if allowed: busy CPUs then add no delay */
  for (int size;;) {
    double now = nowMs(), waitMs = 1000;
    for (int side = 0; side < 2; side++) {
      Packet *packet;
      while ((packet = lines[side].head) && packet->due <= now) {
        (void)!write(fds[!side].fd, packet->bytes, packet->size);
        lines[side].head = packet->next;
        free(packet);
      }
      if (packet && packet->due - now < waitMs) waitMs = packet->due - now;
    }
    poll(fds, 3, (int)waitMs + 1);
    if ((fds[0].revents | fds[1].revents) & (POLLERR | POLLHUP)) usleep(10000); /* a device is down or gone */
    if (fds[2].revents & POLLHUP) return 0;
    if (fds[2].revents && (size = read(fds[2].fd, buffer, sizeof buffer - 1)) > 0) { buffer[size] = 0; configure((char *)buffer); }
    for (int side = 0; side < 2; side++)
      for (int n = 0; n < 256 && (size = read(fds[side].fd, buffer, sizeof buffer)) > 0; n++) enter(&lines[side], side, buffer, size);
  }
}
