# shellcheck shell=bash
# Installs the last release under a real systemd, upgrades it, backs it up, reboots, restores it, and removes it.

export CACHED_PASSWORD_FILE=/etc/cached/password CACHECLI_TLS_CA=/etc/cached/ca.crt
export RCLONE_CONFIG=/etc/cached/rclone.conf

process() { systemctl show --property MainPID --value cached; }
metrics() { curl --silent --fail --cacert "$CACHECLI_TLS_CA" https://127.0.0.1:3001/metrics; }

start_s3() {
    mkdir -p /job/s3/bucket
    systemd-run --quiet /job/s3-server serve s3 --addr 127.0.0.1:9000 --auth-key KEY,SECRET /job/s3
    wait_for rclone lsd --retries 1 --low-level-retries 1 s3:
}

install_the_release() {
    dpkg --install old.deb >/dev/null
    expect inactive systemctl show --property ActiveState cached
    cachecli cert node >/dev/null
    echo sesame >password
    install -g cached -m 640 password certs/ca.crt certs/node.* /etc/cached
    cat >>/etc/cached/cached.env <<END
CACHED_PASSWORD_FILE=/etc/cached/password
CACHED_MONITORING=open
CACHED_TLS=only
CACHED_TLS_CERT=/etc/cached/node.crt
CACHED_TLS_KEY=/etc/cached/node.key
CACHED_TLS_CA=/etc/cached/ca.crt
END
    systemctl --quiet enable --now cached
    wait_for cachecli seed --keys 1000
}

upgrade() {
    local before
    before=$(process)
    dpkg --install --force-confold new.deb >/dev/null
    [[ $(process) == "$before" ]]
    printf '%s\n' CACHED_HISTORY=24h CACHED_PEER_TLS=only BACKUP_PLACE=s3:bucket/cache >>/etc/cached/cached.env
    systemctl restart cached
    wait_for cachecli upgrade
    expect 'history: .* reaches back' cachecli status
    wait_for is_clean cachecli status
}

back_up() {
    printf '%s\n' '[s3]' 'type = s3' 'provider = Other' 'endpoint = http://127.0.0.1:9000' \
        'access_key_id = KEY' 'secret_access_key = SECRET' >rclone.conf
    install -g cached -m 640 rclone.conf /etc/cached
    start_s3
    systemctl --quiet enable --now cached-backup.timer
    systemctl start cached-backup.service || journalctl --unit cached-backup
    expect '/complete' rclone lsf --recursive s3:bucket/cache
    expect '^$' ls /var/cache/cached-backup
    expect '^12h$' systemctl show --property TimeoutStartUSec --value cached-backup.service
}

after_the_reboot() {
    wait_for cachecli read --keys 1000
    expect 'last_backup_timestamp_seconds [1-9]' metrics
    systemctl --quiet is-active cached-backup.timer
    systemctl kill --signal KILL cached
    wait_for expect '^1$' systemctl show --property NRestarts --value cached
    wait_for cachecli read --keys 1000
}

restore() {
    start_s3
    systemctl stop cached
    rm -r /var/lib/cached
    rclone cat --include first.backup s3:bucket/cache | cached restore - --data-dir /var/lib/cached
    systemctl start cached
    wait_for cachecli read --keys 1000
    wait_for is_clean cachecli status
}

remove() {
    dpkg --purge raftcache >/dev/null
    expect inactive systemctl show --property ActiveState cached
    expect inactive systemctl show --property ActiveState cached-backup.timer
    expect '^$' find /etc/systemd -name 'cached*'
    [[ -e /var/lib/cached/identity ]]
}

if [[ ! -e rebooted ]]; then
    install_the_release
    upgrade
    back_up
    touch rebooted
    systemctl reboot
    # The script that has started this one would switch the guest off at its end.
    kill -KILL "$PPID"
    exit
fi
after_the_reboot
restore
remove
