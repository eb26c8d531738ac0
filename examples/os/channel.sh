# The functions that build and promote share. A channel is a folder with the files of its versions, the
# list SHA256SUMS, and the signature SHA256SUMS.gpg.

keys=/var/lib/strake-os/keys
channel_tools=(gpg:gpg gpg-agent:gpg-agent flock:util-linux)

fail() {
	echo "${0##*/}: $*" >&2
	exit 1
}

# need PROGRAM:PACKAGE... names all missing programs at once.
need() {
	local tool missing=
	for tool; do
		command -v "${tool%%:*}" >/dev/null || missing+=$'\n'"  ${tool%%:*}: install ${tool#*:}"
	done
	[ -z "$missing" ] || fail "these programs are missing:$missing"
}

# A partition's name has 36 characters, and must hold strake_VERSION_verity. systemd ignores leading zeros.
check_version() {
	[[ $1 =~ ^(0|[1-9][0-9]*)(\.(0|[1-9][0-9]*))*$ && ${#1} -le 22 ]] ||
		fail "invalid version $1: use numbers with dots and without leading zeros, up to 22 characters"
}

check_channel() {
	[[ $1 =~ ^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$ ]] || fail "invalid channel $1: use a name such as stable, beta or alpha"
}

sign() { gpg --homedir "$keys" --batch --quiet "$@"; }

stop_signing() { [ ! -d "$keys" ] || gpgconf --homedir "$keys" --kill gpg-agent; }

has_key() { [ -d "$keys" ] && [ -n "$(sign --list-secret-keys)" ]; }

# create_key FOLDER makes the owner's key, unless there is one or FOLDER has releases.
create_key() {
	has_key && return
	! compgen -G "$1/*/SHA256SUMS" >/dev/null || fail "$keys has no key, but $1 has releases: name the folder of their key with --keys"
	mkdir -p "$keys"
	chmod 700 "$keys"
	sign --passphrase '' --quick-generate-key "Strake releases" ed25519 sign never
	echo "The new signing key is in $keys. Back it up: without it, your machines accept no update."
}

# read_list CHANNEL prints the list of a channel after it has verified the signature. A new channel has none.
read_list() {
	[ -e "$1/SHA256SUMS" ] || return 0
	local text signature
	text=$(<"$1/SHA256SUMS")
	for signature in "$1/SHA256SUMS.gpg" "$1/.SHA256SUMS.gpg"; do # publish may have stopped between its two renames
		[ -e "$signature" ] && sign --verify "$signature" - <<<"$text" 2>/dev/null && echo "$text" && return
	done
	fail "$1/SHA256SUMS is not signed by a key in $keys"
}

# newest LIST prints the highest version.
newest() { sed -n 's/.* strake_\([0-9.]*\)\.efi$/\1/p' <<<"$1" | sort -V | tail -n 1; }

# check_newest VERSION CHANNEL LIST fails unless machines would take the version.
check_newest() {
	local top
	top=$(newest "$3")
	[ "$top" != "$1" ] || fail "$2 has version $1 already"
	[ "$(printf '%s\n' "$top" "$1" | sort -V | tail -n 1)" = "$1" ] || fail "$2 has version $top, so no machine would take $1"
}

# publish VERSION SOURCE CHANNEL LINES adds the files in LINES to a channel. It takes the other hashes from
# the signed list, so it never signs a file that was changed on the web server. It drops deleted files.
publish() (
	mkdir -p "$3"
	exec 9<"$3"
	flock -w 600 9 || fail "another build or promotion holds $3"
	list=$(read_list "$3")
	check_newest "$1" "$3" "$list"
	while read -r _ name; do
		ln -f "$2/$name" "$3/$name" 2>/dev/null || cp --remove-destination "$2/$name" "$3/$name"
	done <<<"$4"
	(cd "$3" && sha256sum --check --quiet <<<"$4") >&2 || fail "the files of version $1 do not match their hashes"
	while read -r hash name; do
		[ ! -f "$3/$name" ] || echo "$hash  $name"
	done <<<"$list"$'\n'"$4" >"$3/.SHA256SUMS"
	sign --yes --detach-sign --output "$3/.new" "$3/.SHA256SUMS" 9<&-
	sign --yes --armor --export --output "$3/key.asc" 9<&-
	[ ! -e "$3/.SHA256SUMS.gpg" ] || ! sign --verify "$3"/{.SHA256SUMS.gpg,SHA256SUMS} 2>/dev/null || mv "$3"/{.,}SHA256SUMS.gpg
	mv "$3/.new" "$3/.SHA256SUMS.gpg"
	sync -f "$3"
	mv "$3"/{.,}SHA256SUMS
	mv "$3"/{.,}SHA256SUMS.gpg
	sync -f "$3"
)
