# Builds the C tests, and only what has changed. tests-c/run calls it in the output folder, and sets ROOT, STATIC, ENGINE and ENGINE_BUILD.
here := $(ROOT)/tests-c
strict := -Wall -Wextra -Wpedantic -Werror
flags := -O1 -g $(strict) -I$(ROOT)/include
tests := -std=c11 -D_GNU_SOURCE $(flags) -MMD $(CFLAGS)
shared := -Llib -ldqlitepy -Wl,-rpath,'$$ORIGIN/lib' -lpthread

.SUFFIXES:
.SECONDARY:

%.o: $(here)/%.c settings
	$(CC) $(tests) -c $< -o $@

%: %.o check.o three_nodes.o
	$(CC) $(CFLAGS) $^ -o $@ $(shared) -lm

cold_reads lost refusals replication turn writers: system_calls.o

# The header in strict C99 and C++11, in two translation units.
abi: $(here)/abi.c $(here)/abi_b.c $(ROOT)/include/dqlitepy.h $(here)/prototypes.h settings
	$(CC) -std=c99 $(flags) $(CFLAGS) $(filter %.c,$^) -o $@ $(shared)

abi_cpp: $(here)/abi.cpp $(ROOT)/include/dqlitepy.h $(here)/prototypes.h settings
	$(CXX) -std=c++11 $(flags) $(CXXFLAGS) $< -o $@ $(shared)

dlopen: $(here)/dlopen.c $(here)/check.c $(here)/check.h $(ROOT)/include/dqlitepy.h settings
	$(CC) $(tests) -DCHECK_WITHOUT_LIBRARY $(filter %.c,$^) -o $@ -ldl -lpthread

static: basic.o check.o $(STATIC)
	$(CC) $(CFLAGS) $^ -o $@ -lpthread -ldl -lm

elf:
	ln -sf $(here)/elf.sh $@

# These programs contain parts of the patched engine that the library was built from.
ifdef ENGINE_BUILD
newest = $(shell ls -t $(ENGINE_BUILD)/../../$(1)-*/out/$(2) | head -n 1)
libraries := $(call newest,libuv-sys2,libuv.a) $(call newest,lz4-sys,liblz4.a) -lpthread -ldl
compile := $(CC) -std=gnu11 -fno-strict-aliasing -DCHECK_WITHOUT_LIBRARY -O1 -g -MMD -MP $(CFLAGS) -I$(ROOT)/include @engine-flags
raft_sources := lib/sm tracing $(filter-out raft/fixture raft/uv%,$(patsubst $(ENGINE)/src/%.c,%,$(wildcard $(ENGINE)/src/raft/*.c)))
raft_objects := $(raft_sources:%=engine/%.o) alone/engine.o alone/check.o

engine/%.o: $(ENGINE)/src/%.c settings
	mkdir -p $(@D) && $(compile) -w -c $< -o $@

glue/%.o: $(ROOT)/vendor/glue/%.c settings
	mkdir -p $(@D) && $(compile) -w -c $< -o $@

alone/%.o: $(here)/%.c settings
	mkdir -p $(@D) && $(compile) $(strict) $(if $(filter streams storage%,$*),-Wno-unused-parameter -Wno-pedantic) -c $< -o $@

raft: alone/raft.o $(raft_objects)
	$(CC) $(CFLAGS) $^ $(libraries) -o $@

# The log store is Rust, so this program contains the library itself, with its wrappers. That of pipe2 would close the
# pipes of check.c in each test's process.
replaced := unlinkat fallocate fdatasync raft_realloc glue_io_getevents glue_fill_snapshot glue_read_snapshot glue_store_make_room \
	glue_store_unsaved_limit glue_store_is_in_files \
	glue_monitor_count_sync glue_log_buffer glue_may_replace_pages
storage: alone/storage.o alone/storage_node.o alone/check.o $(ENGINE_BUILD)/../../../libdqlitepy.a
	$(CC) $(CFLAGS) $^ $$(sed -n '/pipe2/d; s/^cargo:rustc-link-arg=//p' $(ENGINE_BUILD)/../output) $(replaced:%=-Wl,--wrap=%) \
		-Wl,--gc-sections -lpthread -ldl -lm -o $@

streams: alone/streams.o alone/check.o glue/connections/encrypted_streams.o
	$(CC) $(CFLAGS) $^ $(libraries) -o $@
endif

%.d: ;
include $(wildcard *.d */*.d */*/*.d)
