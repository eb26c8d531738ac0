#!/bin/sh
# Installs a machine that has booted from the network. The unit sets MACHINE_URL, RELEASE_URL, VERSION and DISK.
# The status 0 reboots the machine. After a failure it stays up, so it cannot boot in a loop.
set -u
umask 077
trap 'exit 1' INT TERM
cd "$RUNTIME_DIRECTORY" || exit 1

# post PATH FILE sends the file log, and stores the response. It waits for a server that restarts.
post() {
	curl --silent --show-error --fail-with-body --noproxy '*' --max-time 60 --retry 8 --retry-connrefused \
		--data-binary @log --output "$2" "$MACHINE_URL/$1"
}

# finish RESULT STATUS shows the end of the log, and reports it to the server.
finish() {
	tail -c 2000 log >last && mv last log
	cat log
	post "result/$1" response || echo "The report to $MACHINE_URL failed."
	[ "$2" = 0 ] || echo "The installation failed. Reboot to try again."
	exit "$2"
}

for _ in $(seq 30); do
	[ -e "$DISK" ] || sleep 1
done

# The names of disks can change, so an installed machine may have an empty disk of this name.
lsblk --noheadings --raw --output PATH,PARTLABEL >partitions 2>log || finish failed 1
grep ' strake_' partitions >log && finish found 0

if [ ! -e "$DISK" ]; then
	{ echo "$DISK does not exist. The disks are:" && lsblk --nodeps --output PATH,SIZE,MODEL; } >log 2>&1
	finish failed 1
fi

# Without options to erase, wipefs only lists signatures. coreos-install checks again, but has one status for all failures.
wipefs --no-act --noheadings --output TYPE "$DISK" >signatures 2>log || finish failed 1
sort -u signatures | grep . >log && finish occupied 0

if ! post user-data user-data 2>errors; then
	cat errors user-data >log 2>/dev/null
	finish failed 1
fi

echo "Installing version $VERSION on $DISK."
timeout --verbose 1h coreos-install -d "$DISK" -b "$RELEASE_URL" -V "$VERSION" -c user-data --if-empty >log 2>&1 || finish failed 1
finish installed 0
