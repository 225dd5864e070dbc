"""The rows of test_operator_mistakes.py about a running cluster."""

from .operators import CONFIG, FOLDER, SECRET, VARIABLES, advised, mistake

RESTART = "systemctl restart dqlitepy"
STORE = "/shared/store"
RECIPIENT = "age1ekd5jmy0eve0aw9zejf73lqc24yctkdq80u8ad4y97tuxzhsj45qprch5d"


def waiting_host(site, *options, **more):
    active = site.set_up(*options, **more)
    return next(host for host in site.hosts if host is not active)


def with_backup(site):
    site.hosts[0].sh(f"mkdir -m 777 {STORE}")
    return waiting_host(site, f"--backup {STORE}")


def edit_and_undo(site, host, script, *words):
    """Edits one host's configuration with sed."""
    host.sh(f"cp {CONFIG} before; sed -i '{script}' {CONFIG}; {RESTART}")
    line = site.reported(host, f"on {host.ip}:9001, but", *words)
    site.upload()
    host.sh(f"cp before {CONFIG}")
    site.follow(host, line)


@mistake
def one_host_leaves_the_uploads_out(site):
    edit_and_undo(site, waiting_host(site), '1i except = ["????????????????"]', "except")


@mistake
def one_host_replicates_fewer_files(site):
    edit_and_undo(site, waiting_host(site), 's/^files = .*/files = ["*.jpg"]/', "files")


@mistake
def one_host_wants_other_voters(site):
    edit_and_undo(site, waiting_host(site), "1i voters = 5", "voters")


@mistake
def one_hosts_program_gets_another_folder(site):
    edit_and_undo(site, waiting_host(site), f"/^databases/!s,{FOLDER},/var/tmp,", "arguments")


@mistake
def one_host_would_delete_the_old_backups(site):
    edit_and_undo(site, with_backup(site), 's/^backup-keep = .*/backup-keep = "1d"/', "backup-keep")


@mistake
def only_one_host_encrypts_the_backup(site):
    edit_and_undo(site, with_backup(site), f'1i backup-recipient = ["{RECIPIENT}"]', "backup-recipient")


@mistake
def a_variable_is_added_on_one_host(site):
    host, setting = waiting_host(site), f"echo 'MEDIA={FOLDER}/media?key=hunter2' >> {VARIABLES}"
    host.sh(f"{setting}; {RESTART}")
    for other in site.hosts:
        if other is not host:
            line = site.reported(host, other.ip, "MEDIA")
            assert "hunter2" not in line
            other.sh(setting)
            site.follow(other, line)


@mistake
def the_program_keeps_its_database_outside_the_folder(site):
    site.set_up()
    for host in site.hosts:
        host.sh(f"cp {CONFIG} before; sed -i '/^databases/!s,{FOLDER},/var/tmp,' {CONFIG}; {RESTART}")
    line = site.reported(site.hosts[0], "/var/tmp/app.db outside the folder")
    for host in site.hosts:
        host.sh(f"cp before {CONFIG}")
        site.follow(host, line)


@mistake
def the_backup_is_added_with_a_store_of_root(site):
    first = site.set_up()
    first.sh(f"mkdir -m 755 {STORE}")
    for host in site.hosts:
        host.sh(f"""sed -i '1i backup = "{STORE}"' {CONFIG}; {RESTART}""")
    assert "Permission denied" in first.sh(*advised(site.reported(first, first.ip, "backup", "never succeeded")))
    first.sh(f"chown dqlitepy {STORE}")


@mistake
def the_store_is_given_to_root(site):
    host = with_backup(site)
    host.sh(f"until dqlitepy status 2>&1 | grep 's old'; do sleep 1; done; chown root {STORE}; chmod 700 {STORE}")
    site.upload()  # the member that runs the backup reports only writes that it cannot store
    assert "Permission denied" in host.sh(*advised(site.reported(host, host.ip, "backup", "succeeded")))
    host.sh(f"chown dqlitepy {STORE}")


@mistake
def the_secret_is_replaced_by_a_copy_of_root(site):
    host = waiting_host(site)
    host.sh(f"install -m 600 {SECRET} copy; mv copy {SECRET}")
    site.follow(host, site.reported(host, host.ip, "next start would fail"), USER="dqlitepy", FILE=SECRET)
    host.sh(RESTART)


@mistake
def lost_hosts_return_after_a_recovery_and_a_rotation(site):
    survivor = site.set_up()
    lost = [host for host in site.hosts if host is not survivor]
    for host in lost:
        host.crash()
    site.do(survivor, "systemctl stop dqlitepy; dqlitepy recover; systemctl start dqlitepy")
    survivor.sh("for step in add switch finish; do dqlitepy secret --rotate $step --timeout 120; done")
    site.reported(survivor, "only 1 of 3 intended voters")
    site.upload()
    for host in lost:
        host.boot()
    survivor.sh("dqlitepy invite")
    site.invite(survivor, *lost)
    for host in lost:
        host.wait_for_boot()
        host.wait_for_unit("ActiveState", "failed")
        assert host.unit("ExecMainStatus") == "78" and "this host is active" not in host.sh("journalctl -b -u dqlitepy")
    for host in lost:
        message = host.sh("journalctl -b -u dqlitepy | grep 'replaced by a recovery' | tail -n 1")
        site.follow(host, message, INVITATION="dqlitepy.invitation", ADDRESS=f"{host.ip}:9001")
