# The part of startScript that keeps the owner and the mode of empty volumes. See emptyvolume.go.
# It uses the variables podman, name, volumes, mounted and given, and the function finish.

# prepare new|kept is the last step before "podman start".
prepare() {
	age=$1
	root_user=0:0
	if ! needs_care; then
		finish_new
		return
	fi
	mounts=$($podman container inspect --format '{{range .Mounts}}{{if .Name}}{{println .Name .Destination}}{{end}}{{end}}' "$name")
	root=
	needs_init=
	if [ "$age" = new ]; then
		root=$($podman mount "$name")
		trap '$podman unmount "$name" >/dev/null' EXIT
		root=$(realpath "$root")
		root_user=$(stat -c %u:%g "$root") # it differs in a user namespace
	fi
	printf '%s\n' "$mounts" | LC_ALL=C sort -u -k1,1 | guard # all containers lock in this order
	if [ "$age" = new ]; then
		trap - EXIT
		$podman unmount "$name" >/dev/null
	fi
}

finish_new() { [ "$age" = kept ] || finish; }

# access_of prints "UID:GID MODE" of a folder.
access_of() { stat -L -c '%u:%g %a' "$1"; }

# is_plain tests for the access of a new volume, or of a mount point that crun has made.
is_plain() {
	case $1 in
	'0:0 755' | '0:0 1755' | "$root_user 755" | "$root_user 1755") return 0 ;;
	esac
	return 1
}

is_empty() { [ -d "$1" ] && [ -n "$(find -H "$1" -maxdepth 0 -empty)" ]; }

# needs_care calls no Podman, so the start of a service with data stays fast.
needs_care() (
	[ -d "$volumes" ] || exit 1
	cd "$volumes"
	set +f
	for volume in $mounted; do
		is_empty "$volume/_data" || continue
		[ "$age" = kept ] || exit 0
		is_plain "$(exec 9<"$volume"; flock 9; access_of "$volume/_data")" || exit 0
	done
	exit 1
)

# image_access prints the access of a folder in the image of a new container, unless that access is plain.
image_access() (
	[ "$age" = new ] || exit 0
	folder=$(realpath -q -e "$root$1") || exit 0
	case $folder in "$root"/*) ;; *) exit 0 ;; esac # an absolute link leads to the machine's files
	[ -d "$folder" ] || exit 0
	access=$(access_of "$folder")
	is_plain "$access" || echo "$access"
)

# guard reads the line "VOLUME TARGET", and calls itself for the other lines while it locks that volume.
# The innermost call lets Podman change the volumes.
guard() (
	if ! read -r volume target; then
		finish_new
		[ -z "$needs_init" ] || initialize
		exit
	fi
	data=$volumes/$volume/_data
	kind=full
	if is_empty "$data"; then
		exec 9<"$volumes/$volume"
		flock 9
	fi
	if is_empty "$data"; then # also after the wait for the lock
		kind=$($podman volume inspect --format '{{.Driver}}{{index .Options "device"}} {{.NeedsChown}}' "$volume")
	fi
	case $kind in
	'local true') needs_init=yes ;;
	'local false') ;; # Podman no longer changes this volume
	*) guard 9<&-; exit ;; # it has files, a device or a driver
	esac

	before=$(access_of "$data")
	wanted=$(image_access "$target")
	is_chosen=
	if ! is_plain "$before" && [ "$before" != "$(cat "$given/$volume" 2>/dev/null)" ]; then
		is_chosen=yes
		wanted=
	fi
	if [ -z "$wanted" ] && [ "$kind" = 'local true' ] && ! is_plain "$before"; then
		wanted=$before
	fi

	trap settle EXIT # Podman may fail after its change
	trap 'exit 143' TERM
	guard 9<&- # conmon must not inherit the lock
)

# A failed "podman init" leaves the container's files mounted and its network up. A failed "podman start" clears both.
initialize() {
	$podman init "$name" >/dev/null && return
	$podman start "$name" >/dev/null 2>&1 || true
	return 125
}

# settle ends a call of guard.
settle() {
	if [ -n "$wanted" ]; then
		chown "${wanted% *}" "$data/."
		chmod "00${wanted#* }" "$data/." # without the zeros, chmod keeps the setgid bit
	fi
	[ -z "$is_chosen" ] || return 0
	[ -n "$wanted" ] || [ "$kind" = 'local true' ] || return 0
	{ mkdir -p "$given" && access_of "$data" >"$given/$volume"; } || true # a full disk must not stop the service
}
