/* Runs one seed after another, each in a process of its own, until the time is over or a check fails. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "damage.h"

#include "raft/configuration.h"

struct settings settings;
static bool checks_progress = true;
static bool is_always_calm, has_always_databases, has_always_deliveries, has_always_files, has_always_leases, has_always_readers, has_always_replay;

/* The trace of a failure shows every message of so many last steps. */
enum { DETAILED_STEPS = 200 };

/* A lost snapshot is sent again after 80 s. */
#define RECOVERY (200 * SECONDS)

static unsigned sometimes(unsigned most)
{
	return chance(300) ? (unsigned)between(1, most) : 0;
}

static void draw_settings(void)
{
	settings.voters = chance(700) ? 3 + (unsigned)below(2) : 1 + (unsigned)below(7);
	settings.nodes = settings.voters + (unsigned)below(settings.voters < 3 ? 4 : 2);
	settings.election_timeout = chance(120) ? 3000 : chance(600) ? 300 : 60;
	micros timeout = settings.election_timeout * MS;
	settings.snapshot_threshold = (unsigned)between(2, 256);
	settings.latency = between(50, chance(800) ? 4 * MS : timeout / 30);
	settings.disk_latency = between(50, chance(800) ? 4 * MS : timeout / 30);
	settings.write_pause = between(10 * MS + timeout / 15, 4 * timeout);
	settings.read_pause = between(10 * MS + timeout / 15, timeout / 2);
	settings.fault_pause = between(50 * MS + timeout / 4, 200 * MS + 2 * timeout);
	settings.loss = sometimes(200);
	settings.duplication = sometimes(100);
	settings.delay = sometimes(100);
	if (settings.has_readers && settings.election_timeout == 3000) {
		/* Slow networks have longer leases. */
		settings.latency = between(5 * MS, 80 * MS);
		settings.fault_pause /= 2;
	}
	settings.aim = 300 + (unsigned)below(700);
	trace_milestone(NULL, "%u nodes, %u voters, election timeout %u ms; roles: 0 none, 1 stand-by, 2 voter, 3 spare", settings.nodes,
			settings.voters, settings.election_timeout);
}

/* Entries stay on their way to the disks for long, so that faults meet them there. */
static void draw_delivery_settings(void)
{
	micros timeout = settings.election_timeout * MS;
	settings.has_deliveries = true;
	settings.has_files = chance(500);
	settings.refusals = settings.has_files && chance(700) ? (unsigned)between(2, 50) : 0;
	settings.disk_latency = between(2 * MS + timeout / 100, timeout / 8);
	settings.write_pause = between(settings.disk_latency, 8 * settings.disk_latency);
}

static void create_cluster(void)
{
	struct raft_configuration members;
	unsigned earlier = settings.is_calm || settings.has_copies || chance(750) ? 0 : 300;
	configurationInit(&members);
	EACH_NODE(node)
	{
		node->id = (raft_id)(node - nodes);
		node->address[0] = (char)('0' + node->id);
		/* The rates of two clocks differ by 15% at most. */
		node->clock_rate = chance(500) ? 930 + below(140) : chance(500) ? 930 : 1069;
		node->clock_offset = 100000 + below(1000000);
		node->release = chance(earlier) ? EARLIER : CURRENT;
		if (node->release != CURRENT) {
			trace_milestone(node, "runs go-dqlite");
		}
		if (node->id <= settings.voters || settings.is_calm || chance(500)) {
			configurationAdd(&members, node->id, node->address, node->id <= settings.voters ? RAFT_VOTER : RAFT_STANDBY);
		}
	}
	check_first_entry(&members);
	EACH_NODE(node)
	{
		format_disk(node, &members);
		start_node(node);
	}
}

static void simulate(uint64_t seed)
{
	seed_random(seed);
	/* From here on, the seed's remainders only choose the kind of run. */
	enum { WITH_DELIVERIES = 6, WITH_REPLAY = 13 };
	seed = has_always_replay ? WITH_REPLAY : has_always_deliveries ? WITH_DELIVERIES : seed;
	bool has_option = has_always_databases || has_always_files || has_always_leases || has_always_readers || !checks_progress;
	if (is_always_calm || (seed % 64 == 21 && !has_option)) {
		draw_calm_settings();
		create_cluster();
		check_availability();
		report->simulated += now;
		return;
	}
	settings.has_readers = has_always_readers || (seed % 4 == 2 && !has_always_databases && !has_always_leases);
	draw_settings();
	settings.has_instances = (seed % 16 == 3 || has_always_leases) && !settings.has_readers && !has_always_databases;
	settings.has_databases = has_always_databases || (seed % 16 == 11 && !settings.has_readers && !has_always_leases);
	settings.has_pages = (seed % 4 == 1 && !settings.has_readers) || settings.has_instances || settings.has_databases;
	settings.has_deliveries = settings.has_replay = seed % 16 == WITH_REPLAY;
	settings.stalls = chance(300) ? (unsigned)between(2, 50) : 0;
	settings.file_mode = 500 * (unsigned)below(3);
	settings.has_files = (has_always_files || seed % 8 == 7) && !settings.has_pages;
	settings.refusals = settings.has_files && chance(300) ? (unsigned)between(2, 50) : 0;
	settings.has_copies = seed % 32 == 24 && !settings.has_readers && !settings.has_pages && !settings.has_files;
	if (settings.has_copies) {
		/* damage.c sets no directory back unless the peers can notice it. */
		settings.nodes = settings.voters;
		settings.loss = settings.duplication = settings.delay = 0;
	}
	bool has_early_writers = seed % 16 == WITH_DELIVERIES && settings.has_readers && !has_always_files;
	if (has_early_writers) {
		draw_delivery_settings();
	}
	create_cluster();
	start_clients();
	if (has_early_writers) {
		start_early_writers();
	}
	/* Only in some runs, because the checks of leases need clusters that come to rest. */
	if (seed % 4 == 0 && !settings.has_readers && !settings.has_pages) {
		start_writers();
	}
	if (settings.has_pages) {
		start_page_clients();
	}
	if (settings.has_readers) {
		start_readers();
	}
	start_faults();
	while (now < 2 * SECONDS + 20 * MS * settings.election_timeout) {
		run_next_event();
	}
	end_faults();
	micros ended = now;
	while (checks_progress && !has_recovered(ended)) {
		if (now > ended + RECOVERY) {
			if (needs_recovery()) {
				return;
			}
			violation("no progress: the cluster has not recovered from the faults");
		}
		run_next_event();
	}
	report->reached[RECOVERED] += checks_progress;
	check_outcomes();
	report->simulated += now;
}

static bool passes(uint64_t seed)
{
	int status = 0;
	pid_t child = fork();
	if (child == 0) {
		alarm(600);
		simulate(seed);
		_exit(0);
	}
	if (child < 0 || waitpid(child, &status, 0) < 0) {
		perror("simulate");
		exit(2);
	}
	if (WIFSIGNALED(status) && trace_from != UINT64_MAX) {
		printf("VIOLATION: the run ended with signal %d\n", WTERMSIG(status));
	}
	return status == 0;
}

static void usage(void)
{
	puts("usage: simulate [--seed FIRST] [--seconds TIME] [--runs MOST] [--safety-only] [--readers] [--files] [--databases] "
	     "[--leases] [--replay] [--deliveries] [--availability] [--trace]");
	exit(2);
}

static uint64_t number_in(const char *text)
{
	char *end = NULL;
	if (text == NULL || text[0] < '0' || text[0] > '9') {
		usage();
	}
	uint64_t number = strtoull(text, &end, 10);
	if (*end != '\0') {
		usage();
	}
	return number;
}

int main(int argc, char **argv)
{
	uint64_t first = 1, seconds = 60, most_runs = UINT64_MAX, runs = 0;
	const char *chosen = getenv("DQLITEPY_TEST_SEED");
	if (chosen != NULL && chosen[0] != '\0') {
		first += number_in(chosen) * 1000000; /* as in tests/support/seeds.py */
	}
	setvbuf(stdout, NULL, _IOLBF, 0);
	for (int i = 1; i < argc; i++) {
		if (strcmp(argv[i], "--seed") == 0) {
			first = number_in(argv[++i]);
		} else if (strcmp(argv[i], "--seconds") == 0) {
			seconds = number_in(argv[++i]);
		} else if (strcmp(argv[i], "--runs") == 0) {
			most_runs = number_in(argv[++i]);
		} else if (strcmp(argv[i], "--safety-only") == 0) {
			checks_progress = false;
		} else if (strcmp(argv[i], "--readers") == 0) {
			has_always_readers = true;
		} else if (strcmp(argv[i], "--files") == 0) {
			has_always_files = true;
		} else if (strcmp(argv[i], "--databases") == 0) {
			has_always_databases = true;
		} else if (strcmp(argv[i], "--leases") == 0) {
			has_always_leases = true;
		} else if (strcmp(argv[i], "--replay") == 0) {
			has_always_replay = true;
		} else if (strcmp(argv[i], "--deliveries") == 0) {
			has_always_deliveries = true;
		} else if (strcmp(argv[i], "--availability") == 0) {
			is_always_calm = true;
		} else if (strcmp(argv[i], "--trace") == 0) {
			trace_from = 0;
			most_runs = 1;
		} else {
			usage();
		}
	}
	if (has_always_replay && (is_always_calm || has_always_databases || has_always_leases || has_always_readers)) {
		usage();
	}
	if (has_always_deliveries && (is_always_calm || has_always_databases || has_always_files || has_always_leases || has_always_replay)) {
		usage();
	}
	report = mmap(NULL, sizeof *report, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (report == MAP_FAILED) {
		perror("simulate");
		return 2;
	}
	for (time_t began = time(NULL); runs < most_runs && (uint64_t)(time(NULL) - began) < seconds; runs++) {
		uint64_t seed = first + runs, steps_before = report->steps;
		if (passes(seed)) {
			continue;
		}
		if (trace_from != 0) {
			uint64_t last_step = report->steps - steps_before;
			trace_from = last_step > DETAILED_STEPS ? last_step - DETAILED_STEPS : 0;
			passes(seed);
		}
		printf("FAIL seed %" PRIu64 "; for every message: tests/simulation/run --seed %" PRIu64 "%s%s%s%s --trace\n", seed, seed,
		       is_always_calm ? " --availability" : !checks_progress ? " --safety-only" : "",
		       has_always_deliveries ? " --deliveries" : has_always_readers ? " --readers" : "", has_always_files ? " --files" : "",
		       has_always_databases ? " --databases" : has_always_leases ? " --leases" : has_always_replay ? " --replay" : "");
		return 1;
	}
	print_transitions();
	printf("passed: %" PRIu64 " runs from seed %" PRIu64 ", %" PRIu64 " steps, %.1f simulated hours\n", runs, first, report->steps,
	       (double)report->simulated / (3600 * SECONDS));
	return 0;
}
