package main

func Example() {
	main()
	// Output:
	// through a founder: 40
	// the later member reads: 40
	// through the later member: 42
}
