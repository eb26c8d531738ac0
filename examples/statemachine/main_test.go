package main

func Example() {
	main()
	// Output:
	// through the first member: 40
	// the second member reads: 40
	// through the third member: 42
}
