/* Declares the faults of the simulated disk. */
#ifndef DQLITEPY_DAMAGE_H
#define DQLITEPY_DAMAGE_H

#include "simulation.h"

/* The disk reports these writes as done. */
void note_entry_written(struct node *node, raft_index index);
/* The power failed in the middle of a write that nobody has acknowledged. */
void note_torn_write(struct node *node);

/* Writes cluster.yaml of a founding member. */
void store_first_members(struct node *node, const struct raft_configuration *members);
/* Writes cluster.yaml, just before the process ends. */
void store_members(struct node *node);
/* Adds the voters of the leader's snapshot to cluster.yaml. */
void record_voters(const struct raft_configuration *members);
/* Checks that cluster.yaml has the voters of a list that the node acknowledges. */
void check_recorded(const struct raft_configuration *members);

/* Drops what a start cannot verify, and stores the mark, as src/node/start/healing.rs does. */
void examine_disk(struct node *node);

/* Damages the disk, unless another one is not repaired yet. Only the next start notices. */
void damage_disk(struct node *node);
/* `run` is the node's last process. False: the node has a copy already, or may not get one now. */
bool copy_directory(struct node *node, const struct process *run);
/* True: the node has a copy, and all its peers would recognize it. */
bool may_set_back(const struct node *node);
/* Replaces the directory of a node that has crashed with its copy. */
void set_directory_back(struct node *node, const struct process *run);

/* True: a member in doubt waits for the log of a non-voter, which never stands for election. Only a recovery ends that. */
bool needs_recovery(void);

#endif
