# Functions for a client host. They follow those of host.sh, which then keep their marks in the gateway's directory.
etc=/etc/kontiki-gateway
all_files="$etc/ca.crt $etc/server-ca.crt $etc/client.pem $units/kontiki-gateway.service"

# Adds facts to those of survey. Its fact `running` is about a member.
survey_gateway() {
    survey
    if [ -e $etc/package ] || [ -e $etc/changed ]; then echo deployed; fi
    if [ -e /etc/kontiki/package ]; then echo member; fi
    if systemctl --quiet is-active kontiki-gateway; then
        echo active
        print_disabled kontiki-gateway.service
    fi
}

start_gateway() {
    systemctl daemon-reload
    systemctl --quiet enable kontiki-gateway
    systemctl reset-failed kontiki-gateway 2>/dev/null || true
    systemctl restart kontiki-gateway || fail "$(journalctl --unit kontiki-gateway --lines 10 --output cat)"
    rm -f $etc/changed
}

# call_gateway HOST:PORT [TIMEOUT]: makes a read that needs a majority, as an application would.
call_gateway() {
    if [ -e $etc/server-ca.crt ]; then cas=$etc/server-ca.crt; else cas=$etc/ca.crt; fi
    as_member /usr/bin/kontiki ctl --endpoints "https://$1" --cacert $cas --cert $etc/client.pem --key $etc/client.pem \
        --command-timeout "${2:-20s}" --local member list >/dev/null
}

# check_gateway HOST:PORT
check_gateway() {
    call_gateway "$1" || fail "$(journalctl --unit kontiki-gateway --lines 10 --output cat)"
}

# find_majority HOST:PORT: the first call may meet an election, or a member that was just cut off.
find_majority() {
    if call_gateway "$1" 5s || call_gateway "$1" 5s; then echo majority; fi
}

# find_members URL...: prints the members that serve this host.
find_members() {
    for url; do
        if [ -n "$(find_majority "${url#https://}" 2>/dev/null)" ]; then printf 'reached %s\n' "$url"; fi &
    done
    wait
}

remove_gateway() {
    drop_previous
    if [ -e "$units/kontiki-gateway.service" ]; then systemctl disable --now kontiki-gateway; fi
    if command -v dpkg >/dev/null; then dpkg --purge kontiki; fi
    for file in $package_files $all_files $etc/package $etc/changed; do rm -f "$file" "$file.new"; done
    rmdir $etc 2>/dev/null || true
    systemctl daemon-reload
}
