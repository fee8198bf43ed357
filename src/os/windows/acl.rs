//! Keeps other users away from files on Windows, with access control lists (ACLs).
//!
//! A private file or directory inherits nothing from its parent. Its list names its owner, the
//! system and the administrators, who like root could take any file anyway. It gets that list when
//! it is created, because a handle that another user has opened would survive a later change.

use std::ffi::c_void;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::io::{AsRawHandle, FromRawHandle, OwnedHandle};
use std::path::Path;
use std::ptr::null_mut;

use windows_sys::Win32::Foundation::{GENERIC_WRITE, INVALID_HANDLE_VALUE, LocalFree, WIN32_ERROR};
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidA, ConvertStringSecurityDescriptorToSecurityDescriptorW, GetSecurityInfo,
    SDDL_REVISION_1, SE_FILE_OBJECT, SetSecurityInfo,
};
use windows_sys::Win32::Security::{
    CopySid, DACL_SECURITY_INFORMATION, GetSecurityDescriptorDacl, GetTokenInformation,
    OWNER_SECURITY_INFORMATION, PROTECTED_DACL_SECURITY_INFORMATION, PSID, SECURITY_ATTRIBUTES,
    TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::Storage::FileSystem::{
    CREATE_NEW, CreateDirectoryW, CreateFileW, FILE_FLAG_OPEN_REPARSE_POINT, FILE_READ_ATTRIBUTES,
    FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE, READ_CONTROL, WRITE_DAC,
};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

use super::check;
use super::files::{long_path, open_any, terminated};
use crate::os::Readers;

/// The security identifier (SID) of a user. The longest has 68 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct User([u32; 17]);

impl User {
    /// # Safety
    ///
    /// The pointer has to lead to a valid SID.
    unsafe fn copy_of(sid: PSID) -> io::Result<Self> {
        let mut user = Self([0; 17]);
        // SAFETY: the call writes at most the given number of bytes.
        check(unsafe { CopySid(size_of::<Self>() as u32, user.0.as_mut_ptr().cast(), sid) })?;
        Ok(user)
    }

    /// The user as which this process acts.
    fn current() -> io::Result<Self> {
        let mut token = null_mut();
        // The buffer has room for the struct and for the SID to which it points.
        let mut buffer = [0_u64; 16];
        let mut length = 0;

        // SAFETY: the token is closed once. The buffer is aligned, and is read after it was filled.
        unsafe {
            check(OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &raw mut token))?;
            let _token = OwnedHandle::from_raw_handle(token);

            let room = size_of_val(&buffer) as u32;
            let into = buffer.as_mut_ptr().cast();
            check(GetTokenInformation(token, TokenUser, into, room, &raw mut length))?;
            Self::copy_of((*into.cast::<TOKEN_USER>()).User.Sid)
        }
    }

    /// The text form, such as `S-1-5-18`.
    fn text(mut self) -> io::Result<String> {
        let mut text = null_mut();
        // SAFETY: the SID is valid. The call allocates a text that ends with a zero.
        unsafe {
            check(ConvertSidToStringSidA(self.0.as_mut_ptr().cast(), &raw mut text))?;
            let text = Allocated(text.cast());
            Ok(std::ffi::CStr::from_ptr(text.0.cast()).to_string_lossy().into_owned())
        }
    }
}

/// Memory that a system call has allocated for its result.
struct Allocated(*mut c_void);

impl Drop for Allocated {
    fn drop(&mut self) {
        // SAFETY: the memory is from `LocalAlloc`, and this is its only owner.
        unsafe { LocalFree(self.0) };
    }
}

/// What a security descriptor is for.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    File,
    Directory,
}

/// A security descriptor that admits only this process' user, and perhaps a second one.
struct Private(Allocated);

impl Private {
    /// The entries of a directory inherit its list.
    fn new(kind: Kind, second: Option<User>) -> io::Result<Self> {
        let own = User::current()?;
        let mut admitted = vec![own.text()?, "SY".to_owned(), "BA".to_owned()];
        if let Some(second) = second.filter(|&second| second != own) {
            admitted.push(second.text()?);
        }

        // In this language, O: is the owner, D:P a list that inherits nothing, and FA full access.
        let mut text = format!("O:{}D:P", admitted[0]);
        let inheritance = if kind == Kind::Directory { "OICI" } else { "" };
        for user in admitted {
            text += &format!("(A;{inheritance};FA;;;{user})");
        }
        Self::parse(&text)
    }

    fn parse(text: &str) -> io::Result<Self> {
        let text = terminated(text.as_ref());
        let mut descriptor = null_mut();

        // SAFETY: the text ends with a zero, and the call allocates the descriptor.
        check(unsafe {
            ConvertStringSecurityDescriptorToSecurityDescriptorW(
                text.as_ptr(),
                SDDL_REVISION_1,
                &raw mut descriptor,
                null_mut(),
            )
        })?;
        Ok(Self(Allocated(descriptor)))
    }

    /// The argument for a call that creates a file. It is valid for as long as `self` is.
    fn attributes(&self) -> SECURITY_ATTRIBUTES {
        let length = size_of::<SECURITY_ATTRIBUTES>() as u32;
        SECURITY_ATTRIBUTES { nLength: length, lpSecurityDescriptor: self.0.0, bInheritHandle: 0 }
    }

    /// Replaces the list of a file that was opened with `WRITE_DAC`.
    fn apply_to(&self, file: &File) -> io::Result<()> {
        const PARTS: u32 = DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
        let mut is_present = 0;
        let mut list = null_mut();
        let mut is_default = 0;

        // SAFETY: the list lies within the descriptor, which outlives both calls.
        unsafe {
            let is_present = &raw mut is_present;
            let is_default = &raw mut is_default;
            check(GetSecurityDescriptorDacl(self.0.0, is_present, &raw mut list, is_default))?;

            let handle = file.as_raw_handle();
            let same = null_mut();
            check_code(SetSecurityInfo(handle, SE_FILE_OBJECT, PARTS, same, same, list, null_mut()))
        }
    }
}

fn check_code(code: WIN32_ERROR) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code.cast_signed())) }
}

/// Creates a file for writing. It fails if the name exists, even as a link.
pub fn create_new(path: &Path, readers: Readers) -> io::Result<File> {
    const ACCESS: u32 = GENERIC_WRITE | FILE_READ_ATTRIBUTES | WRITE_DAC;
    const SHARING: u32 = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;

    if readers != Readers::Owner {
        return File::create_new(path);
    }

    let path = long_path(path)?;
    let private = Private::new(Kind::File, None)?;
    let attributes = private.attributes();
    let flags = FILE_FLAG_OPEN_REPARSE_POINT;

    // SAFETY: the name ends with a zero, and the file becomes the only owner of the new handle.
    unsafe {
        let handle =
            CreateFileW(path.as_ptr(), ACCESS, SHARING, &attributes, CREATE_NEW, flags, null_mut());
        check((handle != INVALID_HANDLE_VALUE).into())?;
        Ok(File::from_raw_handle(handle))
    }
}

pub fn open_or_create(
    options: &mut OpenOptions,
    path: &Path,
    readers: Readers,
) -> io::Result<File> {
    match create_new(path, readers) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => options.open(path),
    }
}

/// Creates a directory and its missing parents for this user alone.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let private = Private::new(Kind::Directory, None)?;

    let missing = Vec::from_iter(dir.ancestors().take_while(|dir| !dir.is_dir()));
    for dir in missing.into_iter().rev() {
        let name = long_path(dir)?;
        // SAFETY: the name ends with a zero, and the descriptor outlives the call.
        let created = check(unsafe { CreateDirectoryW(name.as_ptr(), &private.attributes()) });
        // Another process may have created it meanwhile.
        if !dir.is_dir() {
            created?;
        }
    }
    Ok(())
}

/// A new directory inherits the list of its parent by itself.
pub fn create_dir_like(dir: &Path, _parent: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)
}

/// No group shares a data directory on Windows.
pub fn share_with_group(file: File, _dir: &Path) -> io::Result<File> {
    Ok(file)
}

pub fn owner_of(path: &Path) -> io::Result<User> {
    let file = open_any(path, READ_CONTROL)?;
    let mut owner = null_mut();
    let mut descriptor = null_mut();

    // SAFETY: the SID lies within the descriptor, which is freed after the SID is copied.
    unsafe {
        check_code(GetSecurityInfo(
            file.as_raw_handle(),
            SE_FILE_OBJECT,
            OWNER_SECURITY_INFORMATION,
            &raw mut owner,
            null_mut(),
            null_mut(),
            null_mut(),
            &raw mut descriptor,
        ))?;
        let _descriptor = Allocated(descriptor);

        // A file system without ACLs has no owners.
        if owner.is_null() { Err(io::ErrorKind::Unsupported.into()) } else { User::copy_of(owner) }
    }
}

/// Admits a user to a private file from [`create_new`].
pub fn give_to(file: &File, user: User) -> io::Result<()> {
    Private::new(Kind::File, Some(user))?.apply_to(file)
}

/// Admits the owner of a directory to a file, if an administrator works for another user.
pub fn hand_over(path: &Path, dir: &Path) -> io::Result<()> {
    let owner = owner_of(dir)?;
    if owner == User::current()? { Ok(()) } else { make_private(path, owner) }
}

fn make_private(path: &Path, owner: User) -> io::Result<()> {
    let kind = if path.is_dir() { Kind::Directory } else { Kind::File };
    let private = Private::new(kind, Some(owner))?;
    private.apply_to(&open_any(path, READ_CONTROL | WRITE_DAC)?)
}

/// Makes a directory private, and those of its entries that aren't exempt.
pub fn restrict(dir: &Path, is_exempt: fn(&str) -> bool) -> io::Result<()> {
    make_private(dir, owner_of(dir)?)?;

    // An entry that was moved here has kept the list of its old place.
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(is_exempt) && !entry.file_type()?.is_symlink() {
            // The owner of the directory gains no access to the files of another user.
            make_private(&entry.path(), owner_of(&entry.path())?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use windows_sys::Win32::Security::Authorization::ConvertSecurityDescriptorToStringSecurityDescriptorA;

    use super::*;

    /// The list of a file, in the language of [`Private::new`].
    fn list_of(path: &Path) -> String {
        const PART: u32 = DACL_SECURITY_INFORMATION;
        let file = open_any(path, READ_CONTROL).unwrap();
        let mut descriptor = null_mut();
        let mut text = null_mut();
        let none = null_mut();

        // SAFETY: each call allocates its result, and the text ends with a zero.
        unsafe {
            let handle = file.as_raw_handle();
            let into = &raw mut descriptor;
            let no_list = null_mut();
            let code =
                GetSecurityInfo(handle, SE_FILE_OBJECT, PART, none, none, no_list, no_list, into);
            check_code(code).unwrap();
            let descriptor = Allocated(descriptor);

            let to_text = ConvertSecurityDescriptorToStringSecurityDescriptorA;
            check(to_text(descriptor.0, SDDL_REVISION_1, PART, &raw mut text, null_mut())).unwrap();
            let text = Allocated(text.cast());
            std::ffi::CStr::from_ptr(text.0.cast()).to_string_lossy().into_owned()
        }
    }

    /// Whether a list admits everyone, all users, or all users who have logged in.
    fn admits_others(path: &Path) -> bool {
        let list = list_of(path);
        assert!(list.contains("(A;"), "{list}");
        [";WD)", ";BU)", ";AU)"].iter().any(|group| list.contains(group))
    }

    #[test]
    fn private_files_and_directories_admit_no_other_user() {
        let temp = tempfile::tempdir().unwrap();
        // Wine adds the list of the parent to every new one, so that has to be private.
        let dir = temp.path().join("private/open");
        create_private_dir(&dir).unwrap();
        let [old, key, new] = ["old", "key", "new/data"].map(|name| dir.join(name));
        fs::write(&old, "").unwrap();
        for path in [&dir, &old] {
            let everyone = Private::parse("D:P(A;OICI;FA;;;WD)").unwrap();
            everyone.apply_to(&open_any(path, READ_CONTROL | WRITE_DAC).unwrap()).unwrap();
            assert!(admits_others(path), "{path:?}: {}", list_of(path));
        }
        let assert_private = |path: &Path| assert!(!admits_others(path), "{}", list_of(path));

        drop(create_new(&key, Readers::Owner).unwrap());
        create_private_dir(&new).unwrap();
        assert_private(&key);
        assert_private(&new);
        assert_eq!(owner_of(&key).unwrap(), User::current().unwrap());

        restrict(&dir, |_| false).unwrap();
        assert_private(&dir);
        assert_private(&old);
    }
}
