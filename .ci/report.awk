# Shortens the output of go test -v to the result of each package, and the output of the tests that have
# not passed. Appends the time of each package and test to the file named by the variable times.

function flush(    test, i) {
	for (test in output) for (i = 1; i <= output[test]; i++) {
		if (i > 50 && lines[test, i] ~ /^ *--- FAIL: /) repeat(test, i)
		print lines[test, i]
	}
}

# repeat prints the first line of a test's messages again, because the logs of machines bury the cause of a failure.
# It leaves out the headings of those logs, and prints at most two messages in a row with the same first words.
function repeat(test, end,    i, word, last, count) {
	print "    in short:"
	for (i = 1; i < end; i++) {
		if (lines[test, i] !~ /^    [^ ]+\.go:[0-9]+: / || split(lines[test, i], word) < 3) continue
		count = (word[1] word[2] == last) ? count + 1 : 1
		last = word[1] word[2]
		if (count <= 2) print lines[test, i]
	}
}

/^=== (RUN|PAUSE|CONT|NAME)/ { name = $3; next }
/^ *--- (PASS|FAIL|SKIP): / { name = $3; seconds[name] = substr($4, 2) + 0 }
/^ *--- (PASS|SKIP): / { delete output[name]; name = ""; next }
/^\? +\t/ { next }
/^(ok +|FAIL)\t/ {
	if ($1 == "FAIL") flush()
	print
	fflush()
	pkg = $2
	sub(/^github.com\/strakeproject\/strake\//, "", pkg)
	printf("package %7.1f s  %s%s\n", $3 + 0, pkg, label) >>times
	for (name in seconds) printf("test %7.1f s  %s %s%s\n", seconds[name], pkg, name, label) >>times
	close(times)
	split("", output)
	split("", lines)
	split("", seconds)
	name = ""
	next
}
/^(# |go: |[^ ]+\.go:[0-9]+:[0-9]+: )/ { print; next } # from the compiler, at any time
{ lines[name, ++output[name]] = $0 }
END { flush() }
