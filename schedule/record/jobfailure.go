package record

import "slices"

// Failure returns the verdict on a run that has failed or was interrupted. It reports false for each other run, and
// if the job has got the file with this hash only afterwards: that file may have mended the job.
func (r JobRun) Failure(hash string) (v Verdict, hasFailed bool) {
	isOfFile := r.Hash == hash || r.Successor == hash
	isHarmless := slices.Contains([]string{"", JobSucceeded, JobReleased, "exec-condition"}, r.Result)
	if !isOfFile || isHarmless || r.IsOpen() {
		return Verdict{}, false
	}
	v = failedWith(r.Result, "")
	v.Machine = r.Machine
	v.Since = r.Finished
	return v, true
}
