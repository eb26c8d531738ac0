// Package browsertest tests the web page in a headless Chromium:
//
//	cd schedule/api/page/browsertest && go test -screenshots /tmp
//
// It is a separate module, so the project itself does not depend on the library for the browser.
package browsertest
