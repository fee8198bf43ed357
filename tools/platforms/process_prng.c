/* Rust gets its random numbers from bcryptprimitives.dll, which Wine 8 lacks. This stands in for
   that library in the Wine of `make platforms`, and is no part of the programs. */

#include <windows.h>
#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE bytes, SIZE_T length) {
    return RtlGenRandom(bytes, (ULONG)length);
}
