/*
 * Simulates the raft connections. Like TCP, a connection keeps the order of its messages and holds them while packets are dropped,
 * and each of its ends learns of a reset separately. Single messages are also lost, duplicated and overtaken.
 */
#include <stdlib.h>

#include "simulation.h"

#include "raft/configuration.h"
#include "raft/uv.h"

enum route routes[MOST_NODES + 1][MOST_NODES + 1];

#define RETRANSMISSION (200 * MS)

/* As UV__CLIENT_MAX_PENDING. */
enum { MOST_PENDING = 3 };

struct packet {
	struct packet *next;
	struct raft_message message; /* as its receiver sees it */
	uv_buf_t encoded;	     /* only for a message that keeps its place in the connection */
	uint64_t connection;	     /* its number */
	micros arrives_at;
	struct raft_io_send *req;
};

struct packets {
	struct packet *first, *last;
	unsigned count;
};

struct connection {
	struct node *from, *to;
	enum { UNUSED, DIALLING, CONNECTED } sender;
	bool receiver_has_it;
	bool is_broken;
	uint64_t number; /* tells the connections between the same nodes apart */
	uint64_t read_from; /* the number of the one that the receiver has read last */
	struct packets pending, in_flight, arrived;
};

static struct connection connections[MOST_NODES + 1][MOST_NODES + 1];

static struct connection *connection_of(struct node *from, struct node *to)
{
	struct connection *connection = &connections[from->id][to->id];
	connection->from = from;
	connection->to = to;
	return connection;
}

micros latency(void)
{
	return settings.latency / 2 + below(settings.latency);
}

micros distance(const struct node *from, const struct node *to)
{
	return from != to ? from->remoteness + to->remoteness : 0;
}

enum route route_to(const struct node *from, const struct node *to)
{
	enum route route = to->host_is_down ? DROPS : routes[from->id][to->id];
	return route == OPEN && to->process == NULL ? RESETS : route;
}

static void add(struct packets *packets, struct packet *packet)
{
	*(packets->count++ == 0 ? &packets->first : &packets->last->next) = packet;
	packets->last = packet;
}

static struct packet *take(struct packets *packets)
{
	struct packet *packet = packets->first;
	packets->first = packet->next;
	packets->count--;
	return packet;
}

/* Received entries share one block of memory. */
static struct raft_entry *copy_of_entries(const struct raft_entry *entries, unsigned n)
{
	size_t size = 0;
	for (unsigned i = 0; i < n; i++) {
		size += entries[i].buf.len;
	}
	struct raft_entry *copies = allocate(n * sizeof *copies);
	uint8_t *batch = allocate(size), *end = batch;
	for (unsigned i = 0; i < n; i++) {
		copies[i] = (struct raft_entry){
			.term = entries[i].term, .type = entries[i].type, .buf = { end, entries[i].buf.len }, .batch = batch
		};
		for (size_t k = 0; k < entries[i].buf.len; k++) {
			*end++ = ((const uint8_t *)entries[i].buf.base)[k];
		}
	}
	return copies;
}

static struct packet *pack(const struct node *from, const struct raft_message *message)
{
	struct packet *packet = allocate(sizeof *packet);
	struct raft_message *copy = &packet->message;
	*copy = *message;
	copy->server_id = from->id;
	copy->server_address = from->address;
	if (copy->type == RAFT_IO_APPEND_ENTRIES && copy->append_entries.n_entries > 0) {
		copy->append_entries.entries = copy_of_entries(message->append_entries.entries, copy->append_entries.n_entries);
	} else if (copy->type == RAFT_IO_INSTALL_SNAPSHOT) {
		configurationCopy(&message->install_snapshot.conf, &copy->install_snapshot.conf);
		copy->install_snapshot.data = copy_of(&message->install_snapshot.data);
	} else if (copy->type == RAFT_IO_REQUEST_VOTE_RESULT) {
		copy->request_vote_result.version = RAFT_REQUEST_VOTE_RESULT_VERSION;
	} else if (copy->type == RAFT_IO_APPEND_ENTRIES_RESULT && from->release != CURRENT) {
		copy->append_entries_result.features = 0;
	}
	return packet;
}

/* ---- the receiver ---- */

static void receive(void *data, uint64_t number)
{
	struct packet *packet = data;
	struct process *process = here->process;
	const void *held = process->glue.promises.held;
	enum glue_note_kind note = glue_note_in(&packet->message).kind;
	trace_message(&packet->message);
	if (packet->encoded.base != NULL) {
		receive_deltas(&packet->message, packet->encoded);
	}
	if (note == GLUE_LEASE_GRANT) {
		aim_at_promise(chance(500) ? here : &nodes[packet->message.server_id]);
	}
	if (packet->message.type == RAFT_IO_APPEND_ENTRIES_RESULT && packet->message.append_entries_result.features != 0 &&
	    note == GLUE_NO_NOTE) {
		aim_at_promise(&nodes[packet->message.server_id]);
	}
	process->receive(&process->engine.raft_io, &packet->message);
	if (process->glue.promises.held != held) {
		trace(here, "holds the message back");
		reach(VOTE_HELD);
	}
	free(packet);
}

/* Overlapping pauses can reorder the events of a node, but not the bytes in its sockets. */
static void receive_next(void *data, uint64_t number)
{
	struct connection *connection = data;
	struct packet *packet = take(&connection->arrived);
	if (packet->connection != connection->read_from) {
		connection->read_from = packet->connection;
		forget_deltas(connection->from, here);
	}
	receive(packet, 0);
}

static void accept_connection(void *data, uint64_t number)
{
	struct connection *connection = data;
	connection->receiver_has_it = true;
	glue_loop_link_arrived(connection->from->id);
	glue_doubt_link_arrived(raft_of(here), connection->from->id, connection->from->address);
	glue_snapshot_in_doubt(raft_of(here), connection->from->id);
}

static void receiver_sees_end(void *data, uint64_t number)
{
	struct connection *connection = data;
	if (connection->number == number && connection->receiver_has_it) {
		trace(here, "sees the end of the connection from %" PRIu64, connection->from->id);
		connection->receiver_has_it = false;
		glue_loop_link_lost(connection->from->id);
		glue_snapshot_in_doubt(raft_of(here), connection->from->id);
	}
}

bool glue_incoming_is_alive(uint64_t peer)
{
	return connections[peer][here->id].receiver_has_it;
}

/* ---- the wire ---- */

static void sender_sees_end(void *data, uint64_t number)
{
	struct connection *connection = data;
	uv_poll_t *watch = here->process->watched[connection->to->id];
	if (connection->number != number || connection->sender != CONNECTED) {
		return;
	}
	trace(here, "sees the end of its connection to %" PRIu64, connection->to->id);
	connection->sender = UNUSED;
	if (watch != NULL && uv_is_active((uv_handle_t *)watch)) {
		watch->poll_cb(watch, 0, UV_DISCONNECT);
	}
}

void reset_connection(struct node *from, struct node *to, bool tell_sender, bool tell_receiver)
{
	struct connection *connection = connection_of(from, to);
	if (connection->sender == CONNECTED && !connection->is_broken) {
		reach(RESET);
	}
	connection->is_broken = true;
	if (tell_sender) {
		on_loop(from, latency(), sender_sees_end, connection, connection->number);
	}
	if (tell_receiver) {
		on_loop(to, latency(), receiver_sees_end, connection, connection->number);
	}
}

void end_connections_of(struct node *node)
{
	EACH_NODE(other)
	{
		bool is_heard = !node->host_is_down && routes[node->id][other->id] != DROPS;
		bool is_reached = !node->host_is_down && routes[other->id][node->id] != DROPS;
		reset_connection(node, other, false, is_heard);
		reset_connection(other, node, is_reached, false);
		connection_of(node, other)->sender = UNUSED;
		connection_of(node, other)->pending.count = 0;
		connection_of(other, node)->receiver_has_it = false;
		connection_of(other, node)->arrived.count = 0;
	}
}

static void transmit(void *data, uint64_t number)
{
	struct connection *connection = data;
	struct packets *packets = &connection->in_flight;
	enum route route = route_to(connection->from, connection->to);
	if (connection->number != number) {
		return;
	}
	if (route == DROPS && connection->sender == CONNECTED) {
		in_world(RETRANSMISSION, transmit, connection, number);
		return;
	}
	if (route != OPEN || connection->is_broken) {
		packets->count = 0;
		reset_connection(connection->from, connection->to, true, false);
		return;
	}
	while (packets->count > 0 && packets->first->arrives_at <= now) {
		add(&connection->arrived, take(packets));
		on_loop(connection->to, 0, receive_next, connection, 0);
	}
	if (packets->count > 0) {
		in_world(packets->first->arrives_at - now, transmit, connection, number);
	}
}

/* ---- the sender ---- */

static void finish_sending(void *data, uint64_t status)
{
	struct raft_io_send *req = data;
	req->cb(req, (int)status);
}

static void write_packet(struct connection *connection, struct packet *packet)
{
	bool passes = route_to(connection->from, connection->to) == OPEN && !connection->is_broken;
	on_loop(here, 0, finish_sending, packet->req, 0);
	if (passes && chance(settings.duplication)) {
		reach(DUPLICATED);
		on_loop(connection->to, between(100, 8 * SECONDS), receive, pack(here, &packet->message), 0);
	}
	if (passes && chance(settings.delay)) {
		reach(DELAYED);
		on_loop(connection->to, between(100, 8 * SECONDS), receive, packet, 0);
	} else if (chance(settings.loss)) {
		reach(LOST);
		raft_free(send_deltas(connection->to, &packet->message, false).base);
	} else {
		packet->encoded = send_deltas(connection->to, &packet->message, true);
		packet->connection = connection->number;
		packet->arrives_at = now + latency() + distance(here, connection->to);
		add(&connection->in_flight, packet);
		if (connection->in_flight.count == 1) {
			in_world(packet->arrives_at - now, transmit, connection, connection->number);
		}
	}
}

static void dial(void *data, uint64_t number)
{
	struct connection *connection = data;
	struct node *to = connection->to;
	enum route route = route_to(here, to);
	if (route != OPEN) {
		while (connection->pending.count > MOST_PENDING) {
			on_loop(here, 0, finish_sending, take(&connection->pending)->req, RAFT_NOCONNECTION);
		}
		on_loop(here, route == DROPS ? 1 * SECONDS : GLUE_REDIAL_MS * MS + 2 * latency(), dial, connection, 0);
		if (route == RESETS) {
			glue_outgoing_enter(&here->process->glue, glue_outgoing_new(to->address, -1));
		}
		return;
	}
	trace(here, "connects to %" PRIu64, to->id);
	connection->sender = CONNECTED;
	connection->is_broken = false;
	forget_deltas(here, to);
	connection->in_flight.count = 0;
	on_loop(to, 0, accept_connection, connection, ++connection->number);
	while (connection->pending.count > 0) {
		write_packet(connection, take(&connection->pending));
	}
	glue_outgoing_enter(&here->process->glue, glue_outgoing_new(to->address, FIRST_DESCRIPTOR + (int)to->id));
}

int UvSend(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message, raft_io_send_cb cb)
{
	bool asks_for_lease =
	    message->type == RAFT_IO_APPEND_ENTRIES && glue_rules_is_lease_request(message->append_entries.prev_log_index);
	if (asks_for_lease && here->release != CURRENT) {
		return RAFT_NOCONNECTION;
	}
	if (message->type == RAFT_IO_TIMEOUT_NOW) {
		reach(TIMEOUT_NOW);
		aim_at(&nodes[message->server_id]);
	}
	struct connection *connection = connection_of(here, &nodes[message->server_id]);
	struct packet *packet = pack(here, message);
	packet->req = req;
	req->cb = cb;
	if (connection->sender == CONNECTED) {
		write_packet(connection, packet);
		return 0;
	}
	add(&connection->pending, packet);
	if (connection->sender == UNUSED) {
		connection->sender = DIALLING;
		on_loop(here, 2 * latency(), dial, connection, 0);
	}
	return 0;
}
